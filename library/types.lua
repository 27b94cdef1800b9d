---@meta _
-- What editors need and doc comments cannot say: types that only guide lua-language-server, fields
-- without a name, operators, and the interfaces that programs implement. A class that doc comments
-- describe, too, has the fields of both. generate.lua copies this file to its output.

---@class dqlite
---@field host dqlite.host
---@field node dqlite.node
---@field policy dqlite.policy
---@field session dqlite.session
---@field store dqlite.store
---@field wire dqlite.wire

---@class resty.dqlite
---@field new fun(self?: any): resty.dqlite

---The type of an option that does not exist, so that editors report it.
---@class dqlite.UnknownOption: userdata

---@class dqlite.KnownOptions
---@field [string] dqlite.UnknownOption

---@class dqlite.Blob: userdata
---@operator len: integer

---The result of `dqlite.options`. Declared as userdata so that editors reject a plain table.
---@class dqlite.Options: userdata

---@class dqlite.Real: userdata

---@class dqlite.Int64: userdata

---@class dqlite.List: userdata

---@class dqlite.RowParameter: userdata

---@class dqlite.Error
---@operator concat(any): string

---@class dqlite.Result
---@field [integer] dqlite.Array

---Rows by name, or by position with the option `arrays`.
---@alias dqlite.RowsIterator fun(): table<string|integer, any>

---@class dqlite.PipelineEntry
---@field [1] string
---@field [integer] dqlite.Parameter
---@field n? integer
---@field params? dqlite.Parameters

---@class dqlite.AtomicEntry: dqlite.PipelineEntry
---@field required? boolean

---@class dqlite.AtomicAnswer: dqlite.Outcome
---@field [integer] dqlite.Row|dqlite.Array

---@class dqlite.PipelineAnswer: dqlite.Outcome
---@field [integer] dqlite.Row|dqlite.Array
---@field error? dqlite.Error

---@class dqlite.adapter.Wait
---@field [string] any

---@class dqlite.wire.Message
---@field name string
---@field number? integer
---@field schema? integer
---@field [string] any

---@class dqlite.wire.Layout
---@field number integer
---@field [integer] string[]

---A store for the addresses of nodes: one of this library, or your own.
---@class dqlite.Store
---@field get fun(self: dqlite.Store): table<integer, string|dqlite.Member>?, any returns the nodes
---@field set? fun(self: dqlite.Store, list: dqlite.Member[]): any, any replaces the nodes; needed for the option `refresh`

---A connected stream, from a loop or the option `dial`. Failures are `nil, kind, reason`. Deadlines
---are times of the loop's clock.
---@class dqlite.Stream
---@field recv fun(self: dqlite.Stream, session: userdata, deadline: number): any, string?, string? receives at least one byte, and passes it on by `session:feed(bytes)`
---@field send fun(self: dqlite.Stream, session: userdata, deadline: number): any, string?, string? sends the bytes that `session:take()` returns
---@field alive fun(self: dqlite.Stream): boolean is the stream usable, as far as can be known without a round trip?
---@field close fun(self: dqlite.Stream) closes the stream; calling it again does nothing
---@field close_inherited? fun(self: dqlite.Stream) only closes the descriptor, in a child process that has inherited it by fork
---@field peer? fun(self: dqlite.Stream): string? returns the peer's address with a numeric host
---@field interrupt? fun(self: dqlite.Stream, reason: string) ends the wait of a coroutine that waits for the stream

---A condition variable of a loop.
---@class dqlite.Condition
---@field signal fun(self: dqlite.Condition)
---@field wait fun(self: dqlite.Condition, deadline?: number): any, string?, string?

---Your own loop, for the option `loop`.
---@class dqlite.CustomLoop
---@field now fun(): number returns the seconds of a clock that never goes back
---@field sleep fun(seconds: number): any, string?, string?
---@field connect fun(address: string, deadline: number, hold?: fun(stream: dqlite.Stream), tls?: table): dqlite.Stream?, string?, string?
---@field refusal? fun(): string? returns why the caller cannot wait, or nil if it can
---@field start? fun(fn: fun()) runs a function in a new coroutine
---@field cond? fun(on_close?: fun()): dqlite.Condition
---@field home? fun(): any returns the object that runs the calling coroutine, such as a controller
---@field is_over? fun(home: any): boolean has that object ended, so that its coroutines are never resumed?
---@field background? fun(fn: fun()) runs background work, such as reading the rest of a result; the loop does not end before it
---@field later_finalize? fun(fn: fun()) runs work that a finalizer cannot do itself
---@field speaks_tls? boolean can `connect` do TLS?
