/* The library `cmsgpack`: MessagePack, with the results and errors of lua-cmsgpack 0.4 in Redis.
   lua/cmsgpack.lua is the fallback. */

#ifndef SENTRIO_LUA_CMSGPACK_H
#define SENTRIO_LUA_CMSGPACK_H

#include "base/platform.h"

#include "lua/api.h"

/* Push the library's table. */
void cmsgpack_open(lua_State *L);

#endif
