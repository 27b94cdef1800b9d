--- What the codes mean that servers return with a failure.
-- @module dqlite.error.codes

local ipairs, pairs = ipairs, pairs

local codes = {}

-- The meaning of each code. `effect` is "refused" if the statement was certainly not
-- applied, and "unknown" if it may have been: then a read can be retried, and a write is ambiguous.
-- Codes are never masked: 10250 is not 10.
local REFUSED, UNKNOWN = "refused", "unknown"
local CODES = {
  [0] = { name = "SQLITE_OK", kind = "sql" },
  [1] = { name = "SQLITE_ERROR", kind = "sql" },
  [2] = { name = "SQLITE_INTERNAL", kind = "sql" },
  [3] = { name = "SQLITE_PERM", kind = "sql" },
  [4] = { name = "SQLITE_ABORT", kind = "sql" },
  [516] = { name = "SQLITE_ABORT_ROLLBACK", kind = "sql" },
  [5] = { name = "SQLITE_BUSY", kind = "busy", effect = REFUSED },
  [6] = { name = "SQLITE_LOCKED", kind = "busy", effect = REFUSED },
  [7] = { name = "SQLITE_NOMEM", kind = "sql" },
  [8] = { name = "SQLITE_READONLY", kind = "sql" },
  [9] = { name = "SQLITE_INTERRUPT", kind = "sql", effect = UNKNOWN, fatal = true },
  [10] = { name = "SQLITE_IOERR", kind = "sql", effect = UNKNOWN, fatal = true },
  [11] = { name = "SQLITE_CORRUPT", kind = "sql" },
  [12] = { name = "SQLITE_NOTFOUND", kind = "sql" },
  [13] = { name = "SQLITE_FULL", kind = "sql" },
  [14] = { name = "SQLITE_CANTOPEN", kind = "sql" },
  [15] = { name = "SQLITE_PROTOCOL", kind = "sql" },
  [16] = { name = "SQLITE_EMPTY", kind = "sql" },
  [17] = { name = "SQLITE_SCHEMA", kind = "sql" },
  [18] = { name = "SQLITE_TOOBIG", kind = "sql" },
  [19] = { name = "SQLITE_CONSTRAINT", kind = "constraint" },
  [20] = { name = "SQLITE_MISMATCH", kind = "sql" },
  [21] = { name = "SQLITE_MISUSE", kind = "sql" },
  [22] = { name = "SQLITE_NOLFS", kind = "sql" },
  [23] = { name = "SQLITE_AUTH", kind = "sql" },
  [24] = { name = "SQLITE_FORMAT", kind = "sql" },
  [25] = { name = "SQLITE_RANGE", kind = "sql" },
  [26] = { name = "SQLITE_NOTADB", kind = "sql" },
  [100] = { name = "SQLITE_ROW", kind = "sql" },
  [1001] = { name = "DQLITE_PROTO", kind = "protocol" },
  [1002] = { name = "DQLITE_NOTFOUND", kind = "sql" },
  [1005] = { name = "DQLITE_PARSE", kind = "protocol" },
}

-- Codes of dqlite, for which SQLite has the text of another one.
local IO_ERROR = "disk I/O error"
for _, code in ipairs { 8202, 10250 } do
  CODES[code] = { name = "SQLITE_IOERR_NOT_LEADER", kind = "not_leader", effect = REFUSED,
    fatal = true, io_error = "the node does not lead any more" }
end
for _, code in ipairs { 8458, 10506 } do
  CODES[code] = { name = "SQLITE_IOERR_LEADERSHIP_LOST", kind = "not_leader", effect = UNKNOWN,
    fatal = true, io_error = "the node has lost the leadership" }
end

-- The names of extended codes: the first of a code has 256 more than that, the second 512.
for code, names in pairs {
  [1] = "MISSING_COLLSEQ RETRY SNAPSHOT",
  [5] = "RECOVERY SNAPSHOT TIMEOUT",
  [6] = "SHAREDCACHE VTAB",
  [8] = "RECOVERY CANTLOCK ROLLBACK DBMOVED CANTINIT DIRECTORY",
  [10] = "READ SHORT_READ WRITE FSYNC DIR_FSYNC TRUNCATE FSTAT UNLOCK RDLOCK DELETE BLOCKED NOMEM"
    .. " ACCESS CHECKRESERVEDLOCK LOCK CLOSE DIR_CLOSE SHMOPEN SHMSIZE SHMLOCK SHMMAP SEEK"
    .. " DELETE_NOENT MMAP GETTEMPPATH CONVPATH VNODE AUTH BEGIN_ATOMIC COMMIT_ATOMIC"
    .. " ROLLBACK_ATOMIC",
  [11] = "VTAB SEQUENCE INDEX",
  [14] = "NOTEMPDIR ISDIR FULLPATH CONVPATH DIRTYWAL SYMLINK",
  [19] = "CHECK COMMITHOOK FOREIGNKEY FUNCTION NOTNULL PRIMARYKEY TRIGGER UNIQUE VTAB ROWID PINNED"
    .. " DATATYPE",
  [23] = "USER",
} do
  local basic, extended = CODES[code], code
  for name in names:gmatch "%S+" do
    extended = extended + 256
    CODES[extended] = { name = basic.name .. "_" .. name, kind = basic.kind,
      effect = basic.effect, fatal = basic.fatal }
  end
end
codes.all = CODES

-- A session whose node has lost the leadership and regained it: its database is no longer open.
local SESSION_GONE = { name = "SQLITE_NOTFOUND", kind = "not_leader",
  effect = REFUSED, fatal = true }

-- If raft refuses an entry at once, 1.11.1 returns raft's own code. 7 is then RAFT_NOTLEADER, with
-- the text that SQLite has for a finished statement. If memory runs out, the text is different.
local REFUSED_BY_RAFT = { name = "RAFT_NOTLEADER", kind = "not_leader",
  effect = REFUSED, fatal = true }

-- A leader older than 1.18 cannot write to its log, for example on a full disk. The statement was
-- not begun.
local WITHOUT_LOG = { name = "SQLITE_ERROR", kind = "not_leader", effect = REFUSED, fatal = true }

-- 1.18 reports "nonempty statement tail" for a single statement that could not begin, mostly
-- because another connection holds a lock. If the statement was prepared, it reports the lock
-- itself. The statement has not run.
local NOT_BEGUN = { name = "SQLITE_BUSY", kind = "busy", effect = REFUSED,
  code = 5, message = "database is locked" }

-- The text "not an error" is also returned for the query of a PRAGMA without rows, which has run.
local NO_ROWS = { name = "SQLITE_ERROR", kind = "sql",
  message = "the PRAGMA yields no rows: use execute if it sets something, or check its name" }

-- What the server of Debian 13 cannot do. ATTACH has the first error, too, but is never sent.
local NO_VACUUM = { name = "SQLITE_ERROR", kind = "unsupported",
  message = "VACUUM does not work with libdqlite 1.13 to 1.18.1" }
local LOSES_ROWS = { name = "SQLITE_ROW", kind = "unsupported",
  message = "libdqlite 1.15 to 1.18.1 does not return the rows of this statement" }

-- The node that should become the leader has not taken over in time.
local NOT_TRANSFERRED = { name = "SQLITE_ERROR", kind = "busy", effect = REFUSED }

local function meaning(code, text, about)
  if about.one_statement and code == 1 and text == "nonempty statement tail" then
    return NOT_BEGUN
  end
  if code == 1 and text == "not an error" and about.pragma then return NO_ROWS end
  if code == 1 and (text == "barrier error" or text == "not an error") then return WITHOUT_LOG end
  if code == 1 and text:find "^too many attached databases" then return NO_VACUUM end
  if code == 100 and text:find "^rows yielded when none expected" then return LOSES_ROWS end
  if code == 1 and text == "leadership transfer failed" then return NOT_TRANSFERRED end
  if code == 7 and (text == "no more rows available" or text == "not an error") then
    return REFUSED_BY_RAFT
  end
  if code == 12 and text:lower():find("no database opened", 1, true) then
    return SESSION_GONE
  end
  if CODES[code] then return CODES[code] end
  if code % 256 == 10 then return CODES[10] end
  return { name = "code " .. code, kind = "sql" }
end

--- Returns what a failure means.
-- @tparam number code as it came
-- @tparam string text as it came
-- @tparam table about as of errors.from_failure
-- @treturn table `name`, `kind`, `effect`, `fatal`; `code`, if it is another one
-- @treturn string|nil the message, if the text would mislead
function codes.explain(code, text, about)
  local means = meaning(code, text, about)
  return means, means.message or text == IO_ERROR and means.io_error or nil
end

return codes
