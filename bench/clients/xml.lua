--- Checks whether the tags of an XML text match, as far as this project uses XML.
local xml = {}

local function loose(text)
  return (text:gsub("&%a+;", "")):match "[<>&]"
end

--- Returns what is wrong.
-- @tparam string text
-- @treturn string|nil nil if the text is right
function xml.fault(text)
  local open, at = {}, 1
  for before, closes, name, attributes, position in text:gmatch "([^<]*)<(/?)(%a+)([^<>]*)>()" do
    local rest = attributes:gsub('%s+[%a:-]+="[^"]*"', "")
    local stray = loose(before) or (rest ~= "" and rest ~= "/" and rest)
    if stray then return ("%q before or in <%s>"):format(stray, name) end
    if closes == "/" and table.remove(open) ~= name then return name .. " closes another one" end
    if closes == "" and rest == "" then open[#open + 1] = name end
    at = position
  end
  if open[1] then return open[#open] .. " stays open" end
  if at == 1 or text:sub(at):find "%S" then return "there is text after the last tag" end
end

return xml
