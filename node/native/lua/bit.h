/* The Lua library `bit`: operations on 32-bit integers, with the same results as LuaBitOp. */

#ifndef SENTRIO_LUA_BIT_H
#define SENTRIO_LUA_BIT_H

#include "base/platform.h"

#include "lua/api.h"

/* Push the library's table. */
void bit_open(lua_State *L);

#endif
