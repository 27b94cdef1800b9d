---@meta resty.dqlite

---Options of `db:connect`: host and port, a path, or a cluster.
---@class resty.dqlite.ConnectOptions: dqlite.Options
---@field host? string any node, which is asked who leads
---@field port? integer
---@field path? string the path of a unix socket
---@field cluster? string[]|dqlite.Store|dqlite.Cluster several nodes, some of which may be down
---@field database? string "default" by default
---@field create? boolean create a database that does not exist (true); otherwise one without tables is refused
---@field direct? boolean connect to exactly the given node
---@field compact_arrays? boolean return rows by position
---@field pool? string connections are shared only with the same name
---@field pool_size? integer how many unused connections a worker keeps (30)
---@field backlog? integer a worker has no more than `pool_size` connections, and so many calls wait for one
---@field max_packet_size? integer largest frame in bytes
---@field shared_dict? string the name of a lua_shared_dict, in which workers share who leads
---@field array_mt? table metatable for lists of rows
---@field ssl? boolean use TLS
---@field ssl_verify? boolean verify the server's certificate (true)
---@field ssl_server_name? string the name that the certificate must have
---@field user? string ignored: dqlite has no users
---@field password? string ignored
---@field charset? string ignored

---The result of a statement without rows. Fields without a meaning are 0.
---@class resty.dqlite.Outcome
---@field affected_rows integer
---@field insert_id integer|string

---dqlite for OpenResty, with the interface of lua-resty-mysql: times are in milliseconds, and every
---failure returns `nil, err`, where `err` is a string.
---@class resty.dqlite
---@field _VERSION string
local resty = {}

---Makes an object, without a connection.
---@nodiscard
---@overload fun(self: any): resty.dqlite
---@return resty.dqlite db
function resty.new() end

---Selects the cluster and the database. Nothing is sent yet.
---@param opts resty.dqlite.ConnectOptions
---@return integer? ok 1
---@return string err
function resty:connect(opts) end

---Sets the time limit for connecting, for sending and for reading.
---@param ms number milliseconds; 0: the default, 15 seconds
---@return nil
---@return string err
function resty:set_timeout(ms) end

---Sets the three time limits.
---@param connect number milliseconds; 0: the default
---@param send_ms number likewise
---@param read number likewise
---@return nil
---@return string err
function resty:set_timeouts(connect, send_ms, read) end

---Sets whether rows are returned by position.
---@param value boolean
function resty:set_compact_arrays(value) end

---Sends a statement without waiting for its answer, which `read_result` reads.
---@async
---@param text string one statement
---@param ... dqlite.Parameter|dqlite.Parameters one by one, or one table
---@return integer? bytes of the statement
---@return string err
---@return integer errcode
---@return string name
function resty:send_query(text, ...) end

---Reads the answer to the statement that `send_query` has sent.
---@async
---@return dqlite.Row[]|dqlite.Array[]|resty.dqlite.Outcome|nil result NULL is ngx.null
---@return string err
---@return integer errcode SQLite's extended code
---@return string name such as "SQLITE_CONSTRAINT_UNIQUE"
function resty:read_result() end

---Runs a statement.
---@async
---@param text string one statement
---@param ... dqlite.Parameter|dqlite.Parameters one by one, or one table
---@return dqlite.Row[]|dqlite.Array[]|resty.dqlite.Outcome|nil result NULL is ngx.null
---@return string err
---@return integer errcode SQLite's extended code
---@return string name such as "SQLITE_CONSTRAINT_UNIQUE"
function resty:query(text, ...) end

---Ends the use of the object, which can connect again. An open transaction is rolled back.
---@async
---@param idle? number milliseconds after which unused connections are closed; 0: never
---@param size? integer how many unused connections are kept
---@return integer? ok 1
---@return string err
function resty:set_keepalive(idle, size) end

---Returns how many objects have used the worker's connections before; 0 while it has none.
---@nodiscard
---@return integer? times
---@return string err
function resty:get_reused_times() end

---Returns the version of the server's SQLite, such as "3.40.1".
---@async
---@nodiscard
---@return string? version
---@return string err
function resty:server_ver() end

---Ends the use of the object, and closes its own connection if it has one.
---@return integer? ok 1
---@return string err
function resty:close() end

---Returns the error value of the last call, if it has failed.
---@nodiscard
---@return dqlite.Error? err
function resty:last_error() end

return resty
