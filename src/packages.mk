# The files of each package, for the Makefile and for rock.mk. A new file needs no entry here,
# unless it is in src/core and the node uses it.

lua_files_of = $(wildcard $(foreach m,$(1),lua/dqlite/$m.lua lua/dqlite/$m/*.lua))

node_lua := $(call lua_files_of,app node)
command_lua := $(call lua_files_of,command)
client_lua := $(filter-out $(node_lua) $(command_lua),$(sort $(shell find lua -name '*.lua')))

client_sources := src/core/*.c src/lua/*.c src/lua/*/*.c
# The node refuses what the client refuses, and reads messages as it does.
node_sources := $(patsubst %,src/core/%.c,addr buf frame ip message names numbering random \
  refusal rows sql token value) src/node/*.c src/node/*/*.c
command_sources := src/terminal/*.c
tls_sources := src/tls/*.c

# $(call install_lua,FILES,DIRECTORY)
install_lua = $(foreach d,$(sort $(dir $(1))),$(INSTALL) -d '$(2)/$(d:lua/%=%)' && \
  $(INSTALL) -m 644 $(filter $(wildcard $d*.lua),$(1)) '$(2)/$(d:lua/%=%)' &&) :
