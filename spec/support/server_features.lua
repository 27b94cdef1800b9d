--- The features of the libdqlite that the servers of the specs run, as in `dqlite.node`. For a Lua
-- without the node module, spec/packaging/cross/check.sh replaces this module.
return require "dqlite.node".features
