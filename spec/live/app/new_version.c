/* Preloaded into a process, this makes libdqlite report version 1.19.0. With
 * TRIAL_CRASHES in the environment, the process of a trial is killed as soon as it
 * starts a node. */
#define _GNU_SOURCE

#include <dlfcn.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

int dqlite_version_number(void);
int dqlite_node_start(void *node);

int dqlite_version_number(void)
{
  return 11900;
}

static int is_trial(void)
{
  char command[16384];
  FILE *file = fopen("/proc/self/cmdline", "r");
  size_t size = fread(command, 1, sizeof command, file);
  fclose(file);
  return memmem(command, size, "trial_process", strlen("trial_process")) !=
         NULL;
}

/* RTLD_NEXT does not find libdqlite, which Lua loads locally. */
int dqlite_node_start(void *node)
{
  void *library = dlopen("libdqlite.so.0", RTLD_LAZY | RTLD_NOLOAD);
  int (*start)(void *) = dlsym(library, "dqlite_node_start");
  if (getenv("TRIAL_CRASHES") && is_trial()) raise(SIGKILL);
  return start(node);
}
