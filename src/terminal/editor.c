/* Line editing by readline or libedit, which share this interface. The library
 * is loaded at run time, so neither is needed to build or to run the command.
 * Its callback interface is used because readline() ignores Ctrl-C. */
#define _XOPEN_SOURCE 700

#include <dlfcn.h>
#include <poll.h>
#include <stdbool.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "terminal/terminal.h"

/* A signal that arrives just before poll() is noticed after this time. */
#define SIGNAL_CHECK_MS 250

#define COMPLETER_INDEX 2 /* stack index of edit_line's completer */

static const char WORD_BREAKS[] = " \t\n\"'`[,;()=<>|+-*/";

static struct {
  void (*install)(const char *prompt, void (*on_line)(char *));
  void (*read_char)(void);
  void (*remove)(void);
  void (*add_history)(const char *);
  void (*check_signals)(void); /* NULL in libedit */
  char **line_buffer;
  int *point;
} api;

/* The line being edited. It is global because the library's callbacks take no
 * context argument. */
static struct {
  lua_State *L;
  bool is_done;
  char *text; /* NULL at the end of the input */
} edit;

/* ---- completion ---- */

/* Calls the completer and leaves its result on top of the stack. The completer
 * may run a query, so Ctrl-C is counted immediately instead of being deferred
 * by readline. */
static void call_completer(lua_State *L, const char *word)
{
  struct sigaction previous;
  lua_settop(L, COMPLETER_INDEX);
  lua_pushvalue(L, COMPLETER_INDEX);
  lua_pushstring(L, word);
  lua_pushlstring(L, *api.line_buffer, (size_t)*api.point);
  dql_catch_interrupts(&previous);
  (void)lua_pcall(L, 2, 1, 0);
  sigaction(SIGINT, &previous, NULL);
}

/* Returns one match for each call, and then NULL. The library frees them. */
static char *next_match(const char *word, int is_continued)
{
  static int index;
  lua_State *L = edit.L;
  if (!is_continued) call_completer(L, word);
  index = is_continued ? index + 1 : 1;
  if (!lua_istable(L, -1)) return NULL;
  lua_rawgeti(L, -1, index);
  char *match = lua_isstring(L, -1) ? strdup(lua_tostring(L, -1)) : NULL;
  lua_pop(L, 1);
  return match;
}

/* ---- loading ---- */

/* Stores the address of a symbol in a pointer of any type. */
static bool find(void *library, const char *name, void *pointer)
{
  void *address = dlsym(library, name);
  memcpy(pointer, &address, sizeof address);
  return address != NULL;
}

static bool find_api(void *library)
{
  find(library, "rl_check_signals", &api.check_signals);
  return find(library, "rl_callback_read_char", &api.read_char) &&
         find(library, "rl_callback_handler_remove", &api.remove) &&
         find(library, "add_history", &api.add_history) &&
         find(library, "rl_line_buffer", &api.line_buffer) &&
         find(library, "rl_point", &api.point) &&
         find(library, "rl_callback_handler_install", &api.install);
}

static void configure(void *library)
{
  const char **text;
  char *(**generator)(const char *, int);
  int *flag;
  if (find(library, "rl_readline_name", &text)) *text = "luadqlite";
  if (find(library, "rl_basic_word_break_characters", &text))
    *text = WORD_BREAKS;
  if (find(library, "rl_completion_entry_function", &generator))
    *generator = next_match;
  /* Lets readline handle Ctrl-Z and a resized window between two keys. */
  if (api.check_signals &&
      find(library, "rl_persistent_signal_handlers", &flag))
    *flag = 1;
  setlocale(LC_CTYPE, "");
  if (MB_CUR_MAX == 1) setlocale(LC_CTYPE, dql_utf8_locale());
}

/* load_editor(file) -> whether the library is usable. Without a file, uses the
 * library that the interpreter is linked against. */
static int load_editor(lua_State *L)
{
  void *library = dlopen(luaL_optstring(L, 1, NULL), RTLD_NOW | RTLD_LOCAL);
  bool is_usable = library && find_api(library);
  if (is_usable) configure(library);
  lua_pushboolean(L, is_usable);
  return 1;
}

static void check_loaded(lua_State *L)
{
  if (!api.install) luaL_error(L, "no line editor is loaded");
}

/* ---- input ---- */

/* Waits for standard input. Returns false if Ctrl-C is pressed first. */
static bool await_input(void)
{
  struct pollfd input = {STDIN_FILENO, POLLIN, 0};
  bool is_ready = false;
  for (;;) {
    if (api.check_signals) api.check_signals();
    if (dql_is_interrupted()) return false;
    if (is_ready) return true;
    is_ready = poll(&input, 1, SIGNAL_CHECK_MS) > 0;
  }
}

/* wait_for_input() -> false after Ctrl-C. Needs no library. */
static int wait_for_input(lua_State *L)
{
  lua_pushboolean(L, await_input());
  return 1;
}

/* Unless the handler is removed here, the library shows the prompt again. */
static void on_line(char *text)
{
  edit.is_done = true;
  edit.text = text;
  api.remove();
}

/* edit_line(prompt, completer) -> the line | nil after Ctrl-C or at the end of
 * the input. completer(word, line up to the cursor) returns a list. */
static int edit_line(lua_State *L)
{
  const char *prompt = luaL_checkstring(L, 1);
  luaL_checktype(L, COMPLETER_INDEX, LUA_TFUNCTION);
  check_loaded(L);
  edit.L = L;
  edit.is_done = false;
  edit.text = NULL;
  api.install(prompt, on_line);
  while (!edit.is_done && await_input()) api.read_char();
  if (!edit.is_done) api.remove();
  lua_pushstring(L, edit.text);
  free(edit.text);
  return 1;
}

static int add_history(lua_State *L)
{
  check_loaded(L);
  api.add_history(luaL_checkstring(L, 1));
  return 0;
}

void dql_register_editor(lua_State *L)
{
  static const luaL_Reg functions[] = {{"add_history", add_history},
                                       {"edit_line", edit_line},
                                       {"load_editor", load_editor},
                                       {"wait_for_input", wait_for_input},
                                       {NULL, NULL}};
  dql_setfuncs(L, functions);
}
