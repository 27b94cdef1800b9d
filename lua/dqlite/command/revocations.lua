--- Compares the nodes' lists of revoked certificates, for `luadqlite status`.
-- @module dqlite.command.revocations

local native = require "dqlite.util.native"
local loop_tls = require "dqlite.loop.tls"

local ipairs, table = ipairs, table

local DIFFERS = "its list of revoked certificates (%d) differs from that of %s (%d), so a revoked"
  .. " client may still connect"
local BAD_LINE =
  "it cannot understand line %d of its CA file, so a revoked client may still connect"

local revocations = {}

-- Returns the longest list and its owner. The command's own CA file counts too, in case it has not
-- been copied to any node.
local function find_longest(nodes, tls_option)
  local longest, owner = { count = 0, checksum = 0 }, nil
  for _, node in ipairs(nodes) do
    if node.revoked and node.revoked.count >= longest.count then
      longest, owner = node.revoked, node.address
    end
  end
  local text = tls_option and loop_tls.text(tls_option, "ca")
  if not text then return longest, owner end
  local count, checksum = native.load "dqlite.tls_core".count_revoked(text)
  if count < longest.count or checksum == longest.checksum then return longest, owner end
  return { count = count, checksum = checksum }, "this command"
end

--- Reports each node whose list differs from the longest one, or has a mistake.
-- @tparam table nodes from dqlite.command.status_report
-- @tparam table|nil tls_option the command's `tls`
-- @tparam function add called with an address, a problem and advice
-- @treturn string|nil what could not be checked
function revocations.check(nodes, tls_option, add)
  local unknown, longest, owner = {}, find_longest(nodes, tls_option)
  for _, node in ipairs(nodes) do
    local list = node.revoked
    if not list and node.answers then unknown[#unknown + 1] = node.address end
    if list and list.checksum ~= longest.checksum then
      add(node.address, DIFFERS:format(list.count, owner, longest.count),
        "collect the `revoked` lines of all copies of ca.pem, and add them on every node")
    end
    if list and list.bad_line then
      add(node.address, BAD_LINE:format(list.bad_line),
        "write `revoked serial=HEX` on a line of its own, or begin a comment with #")
    end
  end
  if longest.count == 0 or not unknown[1] then return nil end
  return ("the revoked certificates of %s, which did not report them (that requires a guarded"
    .. " node)"):format(table.concat(unknown, ", "))
end

return revocations
