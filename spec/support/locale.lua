--- Compiles a locale, which a process finds if its LOCPATH is `dir`.
local scratch = require "spec.support.scratch"

-- The usual maps are in the package `locales`, which a minimal system lacks.
local MAP = "<code_set_name> ASCII\n<escape_char> /\nCHARMAP\n<U0000>..<U007F> /x00\nEND CHARMAP\n"

--- @tparam string source the definitions of some categories, as in locale(5)
return function(dir, name, source)
  scratch.write(dir .. "/source", source)
  scratch.write(dir .. "/map", MAP)
  scratch.run(dir, ("localedef -c -f ./map -i ./source ./%s 2>&1"):format(name))
end
