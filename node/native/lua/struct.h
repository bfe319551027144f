/* The Lua library `struct`: numbers and strings in binary formats. Its results and errors match
   struct 0.2 in Redis, even for nonsensical formats. */

#ifndef SENTRIO_LUA_STRUCT_H
#define SENTRIO_LUA_STRUCT_H

#include "base/platform.h"

#include "lua/api.h"

/* Push the library's table. */
void struct_open(lua_State *L);

#endif
