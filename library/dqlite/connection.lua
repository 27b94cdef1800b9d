---@meta _

---An entry of a pipeline: a statement and its parameters. `n` is their number if the last ones are
---nil.
---@class dqlite.PipelineEntry
---@field [1] string
---@field [integer] dqlite.Parameter
---@field n? integer

---The result of an entry of a pipeline: rows, an outcome, or an error.
---@class dqlite.PipelineAnswer: dqlite.Outcome
---@field [integer] dqlite.Row|dqlite.Array
---@field error? dqlite.Error

---The features of a server.
---@class dqlite.Features
---@field params_32bit boolean a statement can have more than 255 parameters
---@field statement_tail boolean PREPARE tells where the first statement of a text ends
---@field returning boolean RETURNING works, outside of a transaction, too
---@field typed_null? boolean NULL in BOOLEAN and date columns arrives as NULL

---The calls of a connection or a pool, which raise their errors.
---@class dqlite.Strict
---@field [string] any

---A connection to one database, for one coroutine at a time.
---
---Parameters are given one by one, or as one table that the call's options may follow.
---@class dqlite.Connection
---@field address string the address of the node
---@field database string the name of the database
local Connection = {}

---Runs a statement. If it yields rows, these are dropped.
---@async
---@overload async fun(self: dqlite.Connection, text: string, params: dqlite.Parameters, opts?: dqlite.FetchOptions): dqlite.Outcome?, dqlite.Error
---@param text string one statement
---@param ... dqlite.Parameter
---@return dqlite.Outcome? outcome
---@return dqlite.Error err `ambiguous` if the statement may have been applied
function Connection:execute(text, ...) end

---Fetches all rows by column name; of duplicate names the last wins.
---@async
---@overload async fun(self: dqlite.Connection, text: string, params: dqlite.Parameters, opts?: dqlite.FetchOptions): dqlite.Row[]?, dqlite.Error
---@param text string one statement that yields rows
---@param ... dqlite.Parameter
---@return dqlite.Row[]? rows
---@return dqlite.Error err
function Connection:fetch(text, ...) end

---Fetches all rows by position.
---@async
---@overload async fun(self: dqlite.Connection, text: string, params: dqlite.Parameters, opts?: dqlite.FetchOptions): dqlite.Array[]?, dqlite.Error
---@param text string one statement that yields rows
---@param ... dqlite.Parameter
---@return dqlite.Array[]? rows
---@return dqlite.Error err
function Connection:fetchall(text, ...) end

---The same as `fetchall`.
---@async
---@overload async fun(self: dqlite.Connection, text: string, params: dqlite.Parameters, opts?: dqlite.FetchOptions): dqlite.Array[]?, dqlite.Error
---@param text string one statement that yields rows
---@param ... dqlite.Parameter
---@return dqlite.Array[]? rows
---@return dqlite.Error err
function Connection:fetch_arrays(text, ...) end

---Fetches the first row by column name.
---@async
---@overload async fun(self: dqlite.Connection, text: string, params: dqlite.Parameters, opts?: dqlite.FetchOptions): dqlite.Row?, dqlite.Error
---@param text string one statement that yields rows
---@param ... dqlite.Parameter
---@return dqlite.Row? row nil without an error if there is none
---@return dqlite.Error err
function Connection:fetchone(text, ...) end

---Fetches the first column of the first row.
---@async
---@overload async fun(self: dqlite.Connection, text: string, params: dqlite.Parameters, opts?: dqlite.FetchOptions): any, dqlite.Error
---@param text string one statement that yields rows
---@param ... dqlite.Parameter
---@return any value nil for NULL, and when there is no row
---@return dqlite.Error err
function Connection:fetchval(text, ...) end

---Fetches the first column of all rows.
---@async
---@overload async fun(self: dqlite.Connection, text: string, params: dqlite.Parameters, opts?: dqlite.FetchOptions): any[]?, dqlite.Error
---@param text string one statement that yields rows
---@param ... dqlite.Parameter
---@return any[]? values NULL is `dqlite.null`
---@return dqlite.Error err
function Connection:fetchcol(text, ...) end

---Runs any statement, and returns everything that is known about its result.
---@async
---@overload async fun(self: dqlite.Connection, text: string, params: dqlite.Parameters, opts?: dqlite.FetchOptions): dqlite.Result?, dqlite.Error
---@param text string one statement
---@param ... dqlite.Parameter
---@return dqlite.Result? result
---@return dqlite.Error err
function Connection:query(text, ...) end

---Iterates over rows by name, with only one frame of them in memory. Raises the error of a failure.
---
---Rows that are left unread after a `break` are read by the connection's next call, or by `close`.
---@async
---@nodiscard
---@overload async fun(self: dqlite.Connection, text: string, params: dqlite.Parameters, opts?: dqlite.RowsOptions): dqlite.RowsIterator, string[]
---@param text string one statement that yields rows
---@param ... dqlite.Parameter
---@return fun(): dqlite.Row iterator
---@return string[] columns the names of the columns, with the option `arrays`
function Connection:rows(text, ...) end

---Prepares SELECT, VALUES, WITH, INSERT, REPLACE, UPDATE or DELETE.
---@async
---@nodiscard
---@param text string one statement
---@return dqlite.Statement? statement
---@return dqlite.Error err
function Connection:prepare(text) end

---Runs an INSERT, REPLACE, UPDATE or DELETE for each set of parameters, all or nothing.
---@async
---@param text string one statement
---@param list dqlite.Parameters[]|(fun(): dqlite.Parameters?) sets, or an iterator that returns them
---@param opts? dqlite.CallOptions
---@return dqlite.Outcome? outcome of all of them
---@return dqlite.Error err `index` is the number of the set
function Connection:executemany(text, list, opts) end

---Sends statements without waiting for each other's answers. They do not form a transaction.
---@async
---@param list dqlite.PipelineEntry[]
---@param opts? dqlite.PipelineOptions
---@return dqlite.PipelineAnswer[]? answers for each entry what `fetch` or `execute` would return, or `error`
---@return dqlite.Error err if nothing was sent; `index` is the number of the entry
function Connection:pipeline(list, opts) end

---Runs several statements, up to the first failure.
---@async
---@param text string
---@param opts? dqlite.CallOptions
---@return integer? count how many statements there were
---@return dqlite.Error err `index` and `sql` identify the statement
function Connection:script(text, opts) end

---Runs a function in a transaction; nested, in a savepoint.
---
---The transaction is rolled back if the function raises an error or returns `nil, err`, or if a
---call in it has failed outside of a nested transaction.
---@async
---@generic T
---@param fn async fun(conn: dqlite.Connection): T?, any, any, any
---@param opts? dqlite.TransactionOptions
---@return T? result what the function returned; true if that is nothing
---@return any err
---@return any ...
function Connection:transaction(fn, opts) end

---Begins a transaction.
---@async
---@param mode? dqlite.TransactionMode "immediate" by default
---@return dqlite.Transaction? transaction
---@return dqlite.Error err
function Connection:begin(mode) end

---Commits what `begin`, or BEGIN as text, has begun.
---@async
---@return true? done
---@return dqlite.Error err `ambiguous` if the answer was lost
function Connection:commit() end

---Rolls back what `begin`, or BEGIN as text, has begun.
---@async
---@return true? done
---@return dqlite.Error err
function Connection:rollback() end

---May a transaction be open?
---@nodiscard
---@return boolean
function Connection:in_transaction() end

---Checks that the node answers, by a query.
---@async
---@return true? alive
---@return dqlite.Error err
function Connection:ping() end

---Returns an object with the same calls, which raise their errors as a text with the line of the
---caller. `dqlite.error_behind` returns the error.
---@return dqlite.Strict
function Connection:strict() end

---Asks the server which features it has.
---@async
---@nodiscard
---@return dqlite.Features? features
---@return dqlite.Error err
function Connection:features() end

---Gives the connection back to its pool. The object cannot be used any more.
---@async
---@return true done
function Connection:release() end

---Closes the connection. An open transaction is rolled back. Calling it again does nothing.
---@async
---@return true done
function Connection:close() end

---Under nginx: gives the connection back to the worker, for the next `connect` with the same nodes
---and options. The object cannot be used any more.
---@async
---@param idle? number seconds after which unused connections are closed; 0: never
---@param size? integer how many unused connections are kept
---@return true? kept
---@return dqlite.Error err
function Connection:set_keepalive(idle, size) end

---Under nginx: returns how often the connection was used before, 0 for a new one.
---@nodiscard
---@return integer? times
---@return dqlite.Error err
function Connection:get_reused_times() end

---Returns the descriptor of the connection, to be polled.
---@nodiscard
---@return integer? fd nil if the connection has ended
function Connection:pollfd() end

---On the loop of a host: returns what to poll the descriptor for.
---@nodiscard
---@return dqlite.host.Events? events nil if no call waits for it
function Connection:events() end

---On the loop of a host: returns when the next step is due if the descriptor does not become ready
---before.
---@nodiscard
---@return number? seconds from now; 0: at once; nil: never
function Connection:timeout() end

---On the loop of a host: takes a step for this connection alone.
---@return boolean busy is there anything left to wait for?
function Connection:step() end

---Can statements be sent?
---@nodiscard
---@return boolean
function Connection:is_open() end
