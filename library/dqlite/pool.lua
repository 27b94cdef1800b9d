---@meta _

---A histogram of how long calls took.
---@class dqlite.PoolLatency
---@field count integer how many calls there were
---@field sum number seconds of all calls together
---@field buckets dqlite.PoolBucket[] the last is for 10 s; longer calls are only in the total `count`

---A bucket of the histogram.
---@class dqlite.PoolBucket
---@field le number seconds
---@field count integer how many calls took at most this long

---The state of a pool, and its counters. Under nginx, which keeps the connections itself, `size`,
---`min_size`, `idle`, `in_use`, `connecting` and `waiting` are nil.
---@class dqlite.PoolStats
---@field max_size integer
---@field size? integer connections, including those that are being made
---@field min_size? integer
---@field idle? integer
---@field in_use? integer
---@field connecting? integer being made or cleaned up
---@field waiting? integer coroutines that wait for a connection
---@field acquires integer how often a connection was acquired
---@field waits integer how often a caller waited for a connection and got one
---@field timeouts integer how often a caller waited for a connection and got none
---@field connects integer connections that were made
---@field connect_failures integer connections that could not be made
---@field closes integer connections that were closed or lost
---@field leaks integer connections that were garbage-collected while in use
---@field leader_changes integer how often the leader changed or was lost
---@field retries integer calls and transactions that were run again
---@field queries integer calls that were sent
---@field query_errors integer how many of these failed
---@field latency dqlite.PoolLatency

---The result of `pool:once`.
---@class dqlite.OnceAnswer
---@field value any what the function returned when it was applied
---@field repeated boolean was it applied by an earlier call or try?

---A pool of connections to the leader. If a connection is lost, calls that were certainly not
---applied run again on another one.
---@class dqlite.Pool
local Pool = {}

---Takes a connection. Give it back by `conn:release()`, or by `<close>` in Lua 5.4.
---@async
---@nodiscard
---@param opts? dqlite.AcquireOptions
---@return dqlite.Connection? conn
---@return dqlite.Error err of kind "pool" if no connection became free in time
function Pool:acquire(opts) end

---Runs a function with a connection, which is given back when the function ends, however it ends.
---@async
---@generic T
---@param fn async fun(conn: dqlite.Connection): T?, any, any, any
---@param opts? dqlite.AcquireOptions
---@return T? result what the function returned
---@return any err
---@return any ...
function Pool:with(fn, opts) end

---Runs a function in a transaction. If it was certainly not applied, the whole function may run
---again.
---@async
---@generic T
---@param fn async fun(conn: dqlite.Connection): T?, any, any, any
---@param opts? dqlite.PoolTransactionOptions
---@return T? result what the function returned; true if that is nothing
---@return any err
---@return any ...
function Pool:transaction(fn, opts) end

---Runs a function in a transaction that is applied exactly once for a request id.
---@async
---@param id string chosen by the caller, and unique to the request
---@param fn async fun(conn: dqlite.Connection): any, any returns one value that SQL can hold
---@param opts? dqlite.AcquireOptions
---@return dqlite.OnceAnswer? answer
---@return any err if it is `ambiguous`, call again with the same id
function Pool:once(id, fn, opts) end

---Deletes old request ids. A later call with one of them is applied again.
---@async
---@param seconds number the least age of the ids
---@return integer? count how many were deleted
---@return dqlite.Error err
function Pool:forget_requests(seconds) end

---Returns a dictionary that all programs with this database share, like `ngx.shared.DICT`.
---@nodiscard
---@param name string
---@param opts? dqlite.DictOptions
---@return dqlite.Dict
function Pool:dict(name, opts) end

---Waits for a lock that all programs with this database know.
---@async
---@nodiscard
---@param name string
---@param opts? dqlite.LockOptions
---@return dqlite.Lock? lock
---@return "timeout"|dqlite.Error err
function Pool:lock(name, opts) end

---Returns an iterator that gives the rows of a query at once, and then each time they have changed.
---@nodiscard
---@param text string one statement that only reads
---@param params? dqlite.Parameters
---@param opts? dqlite.WatchOptions
---@return async fun(): dqlite.Row[]
function Pool:watch(text, params, opts) end

---Runs a statement. If it yields rows, these are dropped.
---@async
---@overload async fun(self: dqlite.Pool, text: string, params: dqlite.Parameters, opts?: dqlite.FetchOptions): dqlite.Outcome?, dqlite.Error
---@param text string one statement
---@param ... dqlite.Parameter
---@return dqlite.Outcome? outcome
---@return dqlite.Error err `ambiguous` if the statement may have been applied
function Pool:execute(text, ...) end

---Fetches all rows by column name; of duplicate names the last wins.
---@async
---@overload async fun(self: dqlite.Pool, text: string, params: dqlite.Parameters, opts?: dqlite.CachedOptions): dqlite.Row[]?, dqlite.Error
---@param text string one statement that yields rows
---@param ... dqlite.Parameter
---@return dqlite.Row[]? rows
---@return dqlite.Error err
function Pool:fetch(text, ...) end

---Fetches all rows by position.
---@async
---@overload async fun(self: dqlite.Pool, text: string, params: dqlite.Parameters, opts?: dqlite.CachedOptions): dqlite.Array[]?, dqlite.Error
---@param text string one statement that yields rows
---@param ... dqlite.Parameter
---@return dqlite.Array[]? rows
---@return dqlite.Error err
function Pool:fetchall(text, ...) end

---The same as `fetchall`.
---@async
---@overload async fun(self: dqlite.Pool, text: string, params: dqlite.Parameters, opts?: dqlite.CachedOptions): dqlite.Array[]?, dqlite.Error
---@param text string one statement that yields rows
---@param ... dqlite.Parameter
---@return dqlite.Array[]? rows
---@return dqlite.Error err
function Pool:fetch_arrays(text, ...) end

---Fetches the first row by column name.
---@async
---@overload async fun(self: dqlite.Pool, text: string, params: dqlite.Parameters, opts?: dqlite.CachedOptions): dqlite.Row?, dqlite.Error
---@param text string one statement that yields rows
---@param ... dqlite.Parameter
---@return dqlite.Row? row nil without an error if there is none
---@return dqlite.Error err
function Pool:fetchone(text, ...) end

---Fetches the first column of the first row.
---@async
---@overload async fun(self: dqlite.Pool, text: string, params: dqlite.Parameters, opts?: dqlite.CachedOptions): any, dqlite.Error
---@param text string one statement that yields rows
---@param ... dqlite.Parameter
---@return any value nil for NULL, and when there is no row
---@return dqlite.Error err
function Pool:fetchval(text, ...) end

---Fetches the first column of all rows.
---@async
---@overload async fun(self: dqlite.Pool, text: string, params: dqlite.Parameters, opts?: dqlite.CachedOptions): any[]?, dqlite.Error
---@param text string one statement that yields rows
---@param ... dqlite.Parameter
---@return any[]? values NULL is `dqlite.null`
---@return dqlite.Error err
function Pool:fetchcol(text, ...) end

---Runs any statement, and returns everything that is known about its result.
---@async
---@overload async fun(self: dqlite.Pool, text: string, params: dqlite.Parameters, opts?: dqlite.CachedOptions): dqlite.Result?, dqlite.Error
---@param text string one statement
---@param ... dqlite.Parameter
---@return dqlite.Result? result
---@return dqlite.Error err
function Pool:query(text, ...) end

---Runs an INSERT, REPLACE, UPDATE or DELETE for each set of parameters, all or nothing.
---@async
---@param text string one statement
---@param list dqlite.Parameters[]|(fun(): dqlite.Parameters?) sets, or an iterator that returns them
---@param opts? dqlite.CallOptions
---@return dqlite.Outcome? outcome of all of them
---@return dqlite.Error err `index` is the number of the set
function Pool:executemany(text, list, opts) end

---Sends statements without waiting for each other's answers. They do not form a transaction.
---@async
---@param list dqlite.PipelineEntry[]
---@param opts? dqlite.PipelineOptions
---@return dqlite.PipelineAnswer[]? answers for each entry what `fetch` or `execute` would return, or `error`
---@return dqlite.Error err if nothing was sent; `index` is the number of the entry
function Pool:pipeline(list, opts) end

---Runs several statements, up to the first failure.
---@async
---@param text string
---@param opts? dqlite.CallOptions
---@return integer? count how many statements there were
---@return dqlite.Error err `index` and `sql` identify the statement
function Pool:script(text, opts) end

---Checks that the leader answers, by a query.
---@async
---@return true? alive
---@return dqlite.Error err
function Pool:ping() end

---Returns an object with the same calls, which raise their errors as a text with the line of the
---caller. `dqlite.error_behind` returns the error.
---@return dqlite.Strict
function Pool:strict() end

---Returns the state of the pool, and its counters.
---@nodiscard
---@return dqlite.PoolStats stats
function Pool:stats() end

---Returns the same in Prometheus' text format.
---@nodiscard
---@param labels? table<string, any> names and values that each line gets
---@return string text
function Pool:metrics(labels) end

---Closes the pool. Connections in use are closed when they are given back, at the latest after
---`timeout`.
---@async
---@param timeout? number seconds
---@return true done
function Pool:close(timeout) end

---Is it open?
---@nodiscard
---@return boolean
function Pool:is_open() end
