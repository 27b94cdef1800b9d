/* The width of the terminal, and the display width of text. */
#define _XOPEN_SOURCE 700
#define _DARWIN_C_SOURCE /* TIOCGWINSZ */

#include <fcntl.h>
#include <limits.h>
#include <stdbool.h>
#include <string.h>
#include <sys/ioctl.h>
#include <unistd.h>
#include <wchar.h>
#include <wctype.h>

#include "terminal/terminal.h"

static locale_t utf8;

/* Closing a Lua state unloads this module. */
__attribute__((destructor)) static void free_locale(void)
{
  if (utf8) freelocale(utf8);
}

/* The command prints UTF-8 whatever LANG says. */
const char *dql_utf8_locale(void)
{
  static const char *const names[] = {"C.UTF-8", "en_US.UTF-8", "UTF-8"};
  static size_t i;
  for (; i < sizeof names / sizeof *names; i++) {
    if (!utf8) utf8 = newlocale(LC_CTYPE_MASK, names[i], (locale_t)0);
    if (utf8) return names[i];
  }
  return NULL;
}

/* Returns the width of the first character, and sets its size in bytes. An
 * unknown character takes one column. */
static int first_width(const char *text, size_t len, size_t *size)
{
  mbstate_t state;
  wchar_t character;
  *size = 1;
  while (*size < len && (text[*size] & 0xc0) == 0x80) ++*size;
  memset(&state, 0, sizeof state);
  if (mbrtowc(&character, text, *size, &state) != *size) return 1;
  int width = wcwidth(character);
  return width < 0 ? 1 : width;
}

/* measure(text, limit) -> the columns and the bytes of the longest prefix that
 * fits into `limit` columns; without a limit, those of the whole text */
static int measure(lua_State *L)
{
  size_t len, at = 0, size;
  const char *text = luaL_checklstring(L, 1, &len);
  lua_Integer limit = luaL_optinteger(L, 2, -1), columns = 0;
  locale_t previous = uselocale(dql_utf8_locale() ? utf8 : (locale_t)0);
  for (; at < len; at += size) {
    int width = first_width(text + at, len - at, &size);
    if (limit >= 0 && columns + width > limit) break;
    columns += width;
  }
  uselocale(previous);
  lua_pushinteger(L, columns);
  lua_pushinteger(L, (lua_Integer)at);
  return 2;
}

/* lower(character) -> that UTF-8 character in lower case | nothing */
static int lower(lua_State *L)
{
  size_t len, size = (size_t)-1;
  const char *text = luaL_checklstring(L, 1, &len);
  char bytes[MB_LEN_MAX];
  mbstate_t state;
  wchar_t character;
  memset(&state, 0, sizeof state);
  locale_t previous = uselocale(dql_utf8_locale() ? utf8 : (locale_t)0);
  if (mbrtowc(&character, text, len, &state) == len)
    size = wcrtomb(bytes, (wchar_t)towlower((wint_t)character), &state);
  uselocale(previous);
  if (size == (size_t)-1) return 0;
  lua_pushlstring(L, bytes, size);
  return 1;
}

/* is_terminal(descriptor) -> boolean */
static int is_terminal(lua_State *L)
{
  lua_pushboolean(L, isatty((int)luaL_checkinteger(L, 1)));
  return 1;
}

/* columns() -> the width of the controlling terminal | nil */
static int columns(lua_State *L)
{
  struct winsize size;
  int fd = open("/dev/tty", O_RDONLY | O_CLOEXEC);
  bool is_known = fd >= 0 && ioctl(fd, TIOCGWINSZ, &size) == 0 && size.ws_col;
  if (fd >= 0) close(fd);
  if (!is_known) return 0;
  lua_pushinteger(L, size.ws_col);
  return 1;
}

void dql_register_screen(lua_State *L)
{
  static const luaL_Reg functions[] = {{"columns", columns},
                                       {"is_terminal", is_terminal},
                                       {"lower", lower},
                                       {"measure", measure},
                                       {NULL, NULL}};
  dql_setfuncs(L, functions);
}
