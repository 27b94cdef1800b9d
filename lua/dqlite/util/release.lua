--- Maps libdqlite's version numbers to release names.
-- @module dqlite.util.release

local math = math

local release = {
  --- The version for production, which `make libdqlite` builds.
  CURRENT = 11807,
  --- What the log and `luadqlite status` say about any earlier version.
  OUTDATED = "a libdqlite before 1.18.7 is suitable only for development and for upgrading. For"
    .. " production, use lua-dqlite's Debian packages or `make libdqlite`: see"
    .. " docs/existing-clusters.md",
}

-- Version numbers that do not identify one release, because some releases did not increment the
-- number. 11000 is reported by 1.11.1, and also by two older, unsupported releases.
local AMBIGUOUS = {
  [11000] = "1.11.1",
  [11500] = "1.15.0 or 1.15.1",
  [11605] = "1.16.5 or 1.16.6",
  [11701] = "1.17.1 or 1.17.2",
  [11800] = "1.18.0 or 1.18.1",
}

--- Formats a version number such as 11807 as "1.18.7".
function release.dotted(number)
  return ("%d.%d.%d"):format(math.floor(number / 10000), math.floor(number / 100) % 100,
    number % 100)
end

--- Returns the possible releases for a version number that src/node/install.c has detected.
function release.name(number)
  return AMBIGUOUS[number] or release.dotted(number)
end

local SNAPSHOT_LIMIT = ". This version cannot restart from a snapshot above 2 GB, but 1.18.7 can"
  .. " start from the same directory"

--- Returns the warning that a node with this version logs, or nil.
function release.outdated(number)
  if number >= release.CURRENT then return nil end
  return release.OUTDATED .. (number < 11200 and SNAPSHOT_LIMIT or "")
end

return release
