/* The library `cjson`: JSON, with the results, options and errors of lua-cjson 2.1 in Redis.
   lua/cjson.lua is the fallback. */

#ifndef SENTRIO_LUA_CJSON_H
#define SENTRIO_LUA_CJSON_H

#include "base/platform.h"

#include "lua/api.h"

/* Push the library's table. */
void cjson_open(lua_State *L);

#endif
