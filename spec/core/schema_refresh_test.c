/* A connection with an outdated schema prepares a statement while another
 * thread rebuilds the WAL index, as happens after a node has applied its log.
 * The locks of that thread are imitated (https://sqlite.org/walformat.html). */
#define _GNU_SOURCE

#include <limits.h>
#include <stdlib.h>
#include <unistd.h>

#include "node/sql/schema.h"
#include "support/check.h"

#define RECOVER_LOCK 2 /* follows those for writes and checkpoints */
#define REGION_BYTES 32768

static sqlite3_io_methods original, imitation;
static int refusals; /* reads that fail before the rebuild is over */

static int lock(sqlite3_file *file, int offset, int n, int flags)
{
  if (refusals == 0 || offset > RECOVER_LOCK || flags & SQLITE_SHM_UNLOCK)
    return original.xShmLock(file, offset, n, flags);
  if (offset == RECOVER_LOCK) refusals--;
  return SQLITE_BUSY;
}

static void begin_rebuild(sqlite3 *db, int reads)
{
  sqlite3_file *file;
  volatile void *header;
  sqlite3_file_control(db, "main", SQLITE_FCNTL_FILE_POINTER, &file);
  original = imitation = *file->pMethods;
  imitation.xShmLock = lock;
  file->pMethods = &imitation;
  if (original.xShmMap(file, 0, REGION_BYTES, 0, &header) || !header)
    check_fatal("there is no WAL index");
  *(volatile char *)header ^= 1;
  refusals = reads;
}

static int run(sqlite3 *db, const char *sql)
{
  return sqlite3_exec(db, sql, NULL, NULL, NULL);
}

static void check_refresh(sqlite3 *db)
{
  begin_rebuild(db, INT_MAX);
  CHECK_EQ(run(db, "SELECT * FROM new"), SQLITE_ERROR); /* no such table */
  dqn_refresh_schema(db); /* gives up in the end */

  refusals = 20;
  CHECK_EQ(run(db, "SELECT * FROM old"), SQLITE_BUSY); /* does not wait */
  dqn_refresh_schema(db);
  CHECK_EQ(run(db, "SELECT * FROM new"), SQLITE_OK);
}

int main(void)
{
  char path[] = "/tmp/lua-dqlite-schema.XXXXXX";
  sqlite3 *db = NULL, *other = NULL;
  if (close(mkstemp(path)) || sqlite3_open(path, &db) ||
      run(db, "PRAGMA journal_mode = WAL; CREATE TABLE old (a)") ||
      sqlite3_open(path, &other) || run(other, "CREATE TABLE new (a)"))
    check_fatal("the database cannot be created");
  check_refresh(db);
  sqlite3_close(db);
  sqlite3_close(other);
  unlink(path);
  return check_done();
}
