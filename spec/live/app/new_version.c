/* Preloaded into a process, this makes libdqlite report version 1.19.0. */
int dqlite_version_number(void);

int dqlite_version_number(void)
{
  return 11900;
}
