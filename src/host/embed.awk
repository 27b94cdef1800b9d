# Writes C code that defines a list of Lua modules (embedded.h):
#     LC_ALL=C awk -v list=NAME -f embed.awk lua/dqlite/init.lua...
# The text of each module becomes string literals of up to 4095 characters, which
# every C compiler accepts.

# Returns a line as the content of a string literal. \? prevents trigraphs.
function quoted(line,    i, text) {
  gsub(/[\\"?]/, "\\\\&", line)
  if (line !~ /[^ -~]/) return line
  for (i = 1; i <= length(line); i++) text = text escape(substr(line, i, 1))
  return text
}

function escape(char) {
  return char ~ /[ -~]/ ? char : sprintf("\\%03o", code[char])
}

# Also reserves room for the bytecode, which is larger than the text if that has few comments.
function end_module() {
  if (!modules) return
  print ",\n  NULL};"
  printf "static char bytes_%d[%d];\n", modules, 3 * total
  printf "static struct dqh_bytecode code_%d = {.bytes = bytes_%d, .capacity = %d};\n",
    modules, modules, 3 * total
}

# Begins a module, whose name follows from its path: lua/dqlite/loop/backend/luv.lua is dqlite.loop.backend.luv.
function begin_module(path,    name) {
  end_module()
  sub(/^lua\//, "", path)
  name = path
  sub(/(\/init)?\.lua$/, "", name)
  gsub(/\//, ".", name)
  names[++modules] = name
  chunks[modules] = "@" path
  printf "\nstatic const char *const text_%d[] = {", modules
  size = total = 0
}

BEGIN {
  for (i = 1; i < 256; i++) code[sprintf("%c", i)] = i
  print "#include \"host/embedded.h\""
}

FNR == 1 { begin_module(FILENAME) }

{
  size += length($0) + 1
  total += length($0) + 1
  if (length($0) > 4000) exit failed = 1
  if (size > 4000) {
    printf ","
    size = length($0) + 1
  }
  printf "\n  \"%s\\n\"", quoted($0)
}

END {
  if (failed || modules != ARGC - 1) {
    print "embed.awk: an empty file, or a line too long: " FILENAME >"/dev/stderr"
    exit 1
  }
  end_module()
  printf "\nconst struct dqh_module %s[] = {\n", list
  for (i = 1; i <= modules; i++) {
    printf "  {\"%s\", \"%s\", text_%d, &code_%d},\n", names[i], chunks[i], i, i
  }
  print "  {0}};"
}
