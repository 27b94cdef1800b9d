---@meta _

---The nodes to connect to: an address ("host:port", "[::1]:9001", "/path/to/socket",
---"@abstract"), a list of addresses, a store, or a cluster.
---@alias dqlite.Where string|string[]|dqlite.Store|dqlite.Cluster

---The event loop in which calls wait.
---@alias dqlite.Loop
---| "blocking" # blocks the program
---| "luv" # under luv's loop, other coroutines run meanwhile
---| "nginx" # uses the cosockets of nginx' Lua module
---| "cqueues" # under a controller of cqueues, other coroutines run meanwhile
---| dqlite.host.Host
---| dqlite.CustomLoop

---How to return an INTEGER that a number cannot hold (Lua 5.1, 5.2, LuaJIT).
---@alias dqlite.Int64Mode
---| "string" # decimal digits
---| "cdata" # an int64_t of LuaJIT
---| "number" # loses digits
---| "string-all" # on every Lua: decimal digits for values above 10^14, for JSON

---How to return a BLOB.
---@alias dqlite.BlobMode
---| "string"
---| "wrap" # a dqlite.Blob, which is bound as a BLOB again

---How to return the empty text that older servers send for a NULL in a date column.
---@alias dqlite.DateMode
---| "null"
---| "raw" # the empty text

---How a read makes sure that it sees the latest writes.
---@alias dqlite.Consistency
---| "leader" # asks the leader
---| "linearizable" # first sends a barrier through the log: four round trips, and the write lock

---The mode of a transaction.
---@alias dqlite.TransactionMode
---| "immediate" # BEGIN IMMEDIATE: takes the write lock
---| "deferred" # BEGIN: takes it at the first write
---| "exclusive" # BEGIN EXCLUSIVE
---| "read" # BEGIN; writes are refused

---What to do with a transaction if a call in it has failed but its function has returned no error.
---@alias dqlite.OnError
---| "rollback"
---| "commit" # keeps the effects of calls that did not fail

---The type of an option that does not exist, so that editors report it.
---@class dqlite.UnknownOption: userdata

---Options by name.
---@class dqlite.Options
---@field [string] dqlite.UnknownOption

---Options of all calls.
---@class dqlite.CommonOptions: dqlite.Options
---@field timeout? number seconds for the whole call (15); in `rows`, for each frame
---@field busy_timeout? number seconds to wait for another writer (5); 0: none
---@field null? any the value for NULL in rows, in place of nil and `dqlite.null`
---@field int64? dqlite.Int64Mode "string" by default
---@field blobs? dqlite.BlobMode "string" by default
---@field dates? dqlite.DateMode "null" by default
---@field array_mt? table metatable for lists of rows, for JSON encoders

---Options of calls whose result is fetched as a whole.
---@class dqlite.BufferedOptions: dqlite.CommonOptions
---@field max_rows? integer most rows of a result; default: no limit
---@field max_result_bytes? integer largest result in bytes (256 MiB)

---Options of a call.
---@class dqlite.CallOptions: dqlite.BufferedOptions
---@field row_types? boolean `query` returns the types of each row
---@field idempotent? boolean running it twice does no harm: a pool then runs it again, once, even if it may have been applied

---Options of `execute`, `query` and the calls that fetch.
---@class dqlite.FetchOptions: dqlite.CallOptions
---@field consistency? dqlite.Consistency "leader" by default

---Options of the fetch calls of a pool.
---@class dqlite.CachedOptions: dqlite.FetchOptions
---@field max_age? number the answer may be this many seconds old; it can then come from memory, and is shared with other callers
---@field stale? number the same, if no leader can be reached; needs `max_age`

---Options of `rows`.
---@class dqlite.RowsOptions: dqlite.CommonOptions
---@field consistency? dqlite.Consistency "leader" by default
---@field arrays? boolean rows by position
---@field reuse? boolean use one table for all rows

---Rows by name, or by position with the option `arrays`.
---@alias dqlite.RowsIterator fun(): table<string|integer, any>

---Options of `pipeline`.
---@class dqlite.PipelineOptions: dqlite.BufferedOptions
---@field idempotent? boolean running it twice does no harm: a pool then runs it again, once, even if it may have been applied
---@field arrays? boolean rows by position

---Options of a connection.
---@class dqlite.ConnectOptions: dqlite.BufferedOptions
---@field database? string "default" by default
---@field create? boolean create a database that does not exist (true); otherwise one without tables is refused
---@field connect_timeout? number seconds to reach one node and ask it who leads (2)
---@field statement_cache? integer how many statements are kept prepared (64); 0: none
---@field loop? dqlite.Loop default: the one that is running the caller
---@field max_message_size? integer largest request or frame in bytes, up to 1 GiB (64 MiB)
---@field direct? boolean connect to exactly the given node, even if another one leads
---@field redirect? string[]|dqlite.Policy which addresses may be dialled
---@field dial? fun(address: string, deadline: number): dqlite.Stream?, string?, string? connects instead of the library; returns a stream, or nil, a kind of error and a reason
---@field translate? fun(address: string): string? called with each address that the cluster names; returns the address to dial instead, or nil to keep it
---@field on_event? fun(event: dqlite.Event) called when something happens; must not wait
---@field slow_query? number seconds from which on a call is reported as slow (1)
---@field shared_dict? string nginx: the name of a lua_shared_dict, in which workers share who leads
---@field pool? string nginx: connections are reused only by callers with the same name
---@field pool_size? integer nginx: how many unused connections a worker keeps
---@field backlog? integer nginx: how many calls wait when `pool_size` connections are in use; default: further connections are made
---@field tls? boolean|dqlite.TlsOptions for nodes that speak TLS

---Options of TLS.
---@class dqlite.TlsOptions: dqlite.Options
---@field verify? boolean verify the server's certificate (true)
---@field server_name? string the name or numeric address that the certificate must have; default: the host that is dialled
---@field ca? string PEM file with the authorities to trust, or its text; default: those of the system
---@field cert? string PEM file with the client's own certificate, or its text
---@field key? string PEM file with its key, not encrypted, or its text

---Options of a cluster, and of `dqlite.connect`.
---@class dqlite.ClusterOptions: dqlite.ConnectOptions
---@field refresh? boolean write the nodes that the leader names to the store

---Options of a pool that a cluster makes.
---@class dqlite.ClusterPoolOptions: dqlite.ConnectOptions
---@field min_size? integer connections that are made at once, and kept even if idle (1)
---@field max_size? integer most connections (10); nginx: in each worker
---@field acquire_timeout? number seconds that a call waits for a connection; default: `timeout`
---@field idle_timeout? number seconds after which an unused connection is closed (300)
---@field max_lifetime? number seconds after which any connection is closed (3600)
---@field init? async fun(conn: dqlite.Connection): any, any called with each new connection; `nil, err` refuses it
---@field setup? async fun(conn: dqlite.Connection): any, any called with the connection at each acquire; `nil, err` refuses it
---@field retries? integer how often a transaction runs again (3)
---@field backlog? integer how many calls may wait for a connection; default: no limit
---@field max_cached? integer how many answers are kept for calls with `max_age` (1000)
---@field debug? boolean report where a connection was acquired that was never released

---Options of a pool.
---@class dqlite.PoolOptions: dqlite.ClusterPoolOptions, dqlite.ClusterOptions

---Options of a transaction.
---@class dqlite.TransactionOptions: dqlite.Options
---@field mode? dqlite.TransactionMode "immediate" by default
---@field on_error? dqlite.OnError "rollback" by default

---Options of `pool:transaction`.
---@class dqlite.PoolTransactionOptions: dqlite.TransactionOptions
---@field timeout? number seconds for all tries; default: that of the pool
---@field retries? integer how often it runs again; default: that of the pool
---@field idempotent? boolean running it twice does no harm: it also runs again, once, if the answer to COMMIT was lost

---Options of `acquire`, `with` and `once` of a pool.
---@class dqlite.AcquireOptions: dqlite.Options
---@field timeout? number seconds

---A text of statements, or a function that makes the change. What it returns does not matter,
---unless it is nil and an error.
---@alias dqlite.Migration string|async fun(conn: dqlite.Connection): any, any

---Options of `dqlite.migrate`.
---@class dqlite.MigrateOptions: dqlite.Options
---@field timeout? number seconds for all migrations; default: that of the pool
---@field dir? string in place of a list: a directory with numbered files, such as 001_notes.sql

---Options of `dqlite.retry`.
---@class dqlite.RetryOptions: dqlite.Options
---@field timeout? number seconds after which no further try begins (15)
---@field retries? integer most further tries; default: no limit
---@field loop? dqlite.Loop default: the one that is running the caller

---Options of `pool:dict`.
---@class dqlite.DictOptions: dqlite.Options
---@field max_age? number seconds: reads may come from memory, and lack what others wrote since then
---@field stale? number with `max_age`: how old a value may be while there is no leader
---@field idempotent? boolean repeat writes whose answer was lost; for keys with a single writer

---Options of `pool:lock`.
---@class dqlite.LockOptions: dqlite.Options
---@field ttl? number seconds after which others may take the lock, unless it is renewed (30)
---@field timeout? number seconds to wait (5); 0: a single try

---Options of `pool:watch`.
---@class dqlite.WatchOptions: dqlite.Options
---@field interval? number seconds between two checks (0.5)
