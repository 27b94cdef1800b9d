--- Makes a connection behave as those of the facades do: after a failure in a transaction that a
-- statement has begun, the client refuses nothing. Returns its arguments.
local state_of = require "dqlite.util.class".state_of

return function(conn, ...)
  state_of(conn):use_sqlite_rules()
  return conn, ...
end
