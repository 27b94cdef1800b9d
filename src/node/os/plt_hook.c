/* A shared library calls imported functions through a table of addresses,
 * which the dynamic linker fills. The relocations tell which entry belongs to
 * which name. See "Dynamic Linking" in the System V ABI. Runs in the Lua
 * thread. */
#define _GNU_SOURCE /* dl_iterate_phdr, RTLD_DEFAULT */

#include "node/os/plt_hook.h"

#include <dlfcn.h>
#include <elf.h>
#include <errno.h>
#include <link.h>
#include <stdbool.h>
#include <stdint.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

#if UINTPTR_MAX > 0xffffffffu
#define SYMBOL_OF(info) ELF64_R_SYM(info)
#else
#define SYMBOL_OF(info) ELF32_R_SYM(info)
#endif

#define MAX_REPLACEMENTS 128

/* Two tables: the relocations for calls, and all the others. */
enum { CALLS, OTHERS, LISTS };

struct library {
  uintptr_t base; /* is added to the addresses in the file */
  uintptr_t start, end; /* in memory */
  uintptr_t data; /* the start of the last writable segment */
  uintptr_t relro, relro_end; /* read-only since it was loaded */
  const ElfW(Dyn) * dynamic;
  const ElfW(Sym) * symbols;
  const char *names;
  uintptr_t relocations[LISTS];
  size_t size[LISTS];
  size_t item; /* the size of a relocation: with or without an addend */
};

struct search {
  uintptr_t address;
  struct library found;
};

/* ---- find the library and its tables ---- */

static int visit(struct dl_phdr_info *info, size_t size, void *data)
{
  struct search *search = data;
  struct library library = {.base = info->dlpi_addr, .start = UINTPTR_MAX};
  (void)size;
  for (int i = 0; i < info->dlpi_phnum; i++) {
    const ElfW(Phdr) *part = &info->dlpi_phdr[i];
    uintptr_t start = info->dlpi_addr + part->p_vaddr;
    uintptr_t end = start + part->p_memsz;
    if (part->p_type == PT_LOAD && start < library.start)
      library.start = start;
    if (part->p_type == PT_LOAD && end > library.end) library.end = end;
    if (part->p_type == PT_LOAD && part->p_flags & PF_W) library.data = start;
    if (part->p_type == PT_DYNAMIC) library.dynamic = (const void *)start;
    if (part->p_type == PT_GNU_RELRO) {
      library.relro = start;
      library.relro_end = end;
    }
  }
  if (search->address < library.start || search->address >= library.end)
    return 0;
  search->found = library;
  return 1;
}

/* glibc has already added the base to these addresses, musl has not. */
static uintptr_t absolute(const struct library *library, uintptr_t address)
{
  return address < library->base ? library->base + address : address;
}

static void read_tables(struct library *library)
{
  const ElfW(Dyn) * item;
  for (item = library->dynamic; item->d_tag != DT_NULL; item++) {
    uintptr_t address = absolute(library, item->d_un.d_ptr);
    size_t value = item->d_un.d_val;
    switch (item->d_tag) {
    case DT_SYMTAB: library->symbols = (const void *)address; break;
    case DT_STRTAB: library->names = (const void *)address; break;
    case DT_JMPREL: library->relocations[CALLS] = address; break;
    case DT_PLTRELSZ: library->size[CALLS] = value; break;
    case DT_RELA:
    case DT_REL: library->relocations[OTHERS] = address; break;
    case DT_RELASZ:
    case DT_RELSZ: library->size[OTHERS] = value; break;
    case DT_RELAENT:
    case DT_RELENT: library->item = value; break;
    default: break;
    }
  }
}

static bool open_library(const void *address, struct library *library)
{
  struct search search = {.address = (uintptr_t)address};
  if (!dl_iterate_phdr(visit, &search) || !search.found.dynamic) return false;
  *library = search.found;
  read_tables(library);
  return library->item > 0 && library->symbols && library->names;
}

/* ---- symbols ---- */

void *dqn_find_export(const void *library, const char *name)
{
  Dl_info info;
  if (!dladdr(library, &info)) return NULL;
  void *handle =
      dlopen(info.dli_fname, RTLD_LAZY | RTLD_NOLOAD | RTLD_NODELETE);
  if (!handle) return NULL;
  void *symbol = dlsym(handle, name);
  dlclose(handle);
  return symbol;
}

/* Prefers a global definition, as the dynamic linker does. With musl,
 * RTLD_DEFAULT does not cover the dependencies of a Lua module. */
static void *resolve(const void *library, const char *name)
{
  void *symbol = dlsym(RTLD_DEFAULT, name);
  return symbol ? symbol : dqn_find_export(library, name);
}

/* ---- the entries ---- */

/* A position in the relocations */
struct cursor {
  int list;
  size_t at;
  bool is_for_exports; /* finds the library's calls of its own functions */
};

/* Returns the next entry for a function and sets its name, or
 * returns NULL at the end. */
static void **next_entry(const struct library *library, struct cursor *cursor,
                         const char **name)
{
  for (; cursor->list < LISTS; cursor->list++, cursor->at = 0) {
    while (cursor->at < library->size[cursor->list]) {
      /* The fields that both kinds of relocations begin with */
      const ElfW(Rel) *item =
          (const void *)(library->relocations[cursor->list] + cursor->at);
      const ElfW(Sym) *symbol = &library->symbols[SYMBOL_OF(item->r_info)];
      cursor->at += library->item;
      bool is_import = symbol->st_shndx == SHN_UNDEF;
      bool is_wanted = cursor->is_for_exports
                           ? !is_import && cursor->list == CALLS
                           : is_import;
      if (!is_wanted || symbol->st_name == 0) continue;
      *name = library->names + symbol->st_name;
      return (void **)(library->base + item->r_offset);
    }
  }
  return NULL;
}

void *dqn_find_import(const void *address, const char *wanted)
{
  struct library library;
  struct cursor cursor = {0};
  const char *name;
  void **entry;
  if (!open_library(address, &library)) return NULL;
  while ((entry = next_entry(&library, &cursor, &name))) {
    if (strcmp(name, wanted) != 0) continue;
    /* Before the first call, an entry may lead into the library itself, to
     * code that looks the function up. */
    uintptr_t value = (uintptr_t)*entry;
    return value >= library.start && value < library.end
               ? resolve(address, name)
               : *entry;
  }
  return NULL;
}

static void *find_replacement(const struct dqn_hook *hooks, const char *name)
{
  while (hooks->name && strcmp(hooks->name, name) != 0) hooks++;
  return hooks->replacement;
}

/* Makes the RELRO segment writable, or read-only again. */
static int protect(const struct library *library, int protection)
{
  uintptr_t page = (uintptr_t)sysconf(_SC_PAGESIZE);
  uintptr_t start = library->relro & ~(page - 1);
  uintptr_t end = library->relro_end & ~(page - 1);
  if (end <= start) return 0;
  return mprotect((void *)start, end - start, protection) ? errno : 0;
}

/* Records that a name is replaced in a library, whether or not this version of
 * the library imports it. Returns 0 or an errno. */
static int claim(const struct library *library, const char *name)
{
  static struct {
    uintptr_t library;
    const char *name;
  } claims[MAX_REPLACEMENTS];
  size_t i = 0;
  for (; i < MAX_REPLACEMENTS && claims[i].name; i++) {
    if (claims[i].library == library->start && !strcmp(claims[i].name, name))
      return EEXIST;
  }
  if (i == MAX_REPLACEMENTS) return E2BIG;
  claims[i].library = library->start;
  claims[i].name = name;
  return 0;
}

static int install(const void *address, const struct dqn_hook *hooks,
                   struct cursor cursor)
{
  struct library library;
  const char *name;
  void **entry;
  if (!open_library(address, &library)) return ENOENT;
  int error = 0;
  for (const struct dqn_hook *each = hooks; each->name && !error; each++)
    error = claim(&library, each->name);
  if (!error) error = protect(&library, PROT_READ | PROT_WRITE);
  if (error) return error;
  while ((entry = next_entry(&library, &cursor, &name))) {
    void *replacement = find_replacement(hooks, name);
    if (replacement) __atomic_store_n(entry, replacement, __ATOMIC_RELEASE);
  }
  return protect(&library, PROT_READ);
}

int dqn_install_hooks(const void *library, const struct dqn_hook *hooks)
{
  return install(library, hooks, (struct cursor){0});
}

int dqn_replace_exports(const void *library, const struct dqn_hook *hooks)
{
  return install(library, hooks, (struct cursor){.is_for_exports = true});
}

/* ---- other pointers ---- */

struct dqn_mapping dqn_mapping_of(const void *address)
{
  struct library library;
  if (!open_library(address, &library)) return (struct dqn_mapping){0};
  return (struct dqn_mapping){library.start, library.data, library.end};
}

int dqn_replace_pointer(const void *pointer, void *replacement)
{
  struct library library;
  uintptr_t at = (uintptr_t)pointer;
  if (!open_library(pointer, &library)) return ENOENT;
  if (at < library.data && (at < library.relro || at >= library.relro_end))
    return EFAULT;
  int error = protect(&library, PROT_READ | PROT_WRITE);
  if (error) return error;
  __atomic_store_n((void **)at, replacement, __ATOMIC_RELEASE);
  return protect(&library, PROT_READ);
}
