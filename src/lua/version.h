/* The version of the C modules, each of which returns it as _VERSION. The Lua
 * files need the same version: native.VERSION in
 * lua/dqlite/util/native.lua. */
#ifndef DQL_VERSION_H
#define DQL_VERSION_H

#define DQL_VERSION "1.0.0"

#endif
