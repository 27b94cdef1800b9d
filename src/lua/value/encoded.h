/* Rows that are encoded as in a ROWS frame, as parameters of a statement. */
#ifndef DQL_ENCODED_H
#define DQL_ENCODED_H

#include "lua/value/params.h"

/* True if the value at `index` is a set from encoded_params with `count`
 * values. Then sets `params`, which are valid until Lua code runs again. */
bool dql_encoded_params(lua_State *L, int index, size_t count,
                        struct dql_params *params);

/* Adds encoded_params and decode_rows to the table on the stack. */
void dql_register_encoded(lua_State *L);

#endif
