/* The library `struct`: numbers and strings in binary formats, with the results and errors of
   struct 0.2 in Redis, also for formats that make little sense.
   lua/struct.lua is the fallback. */

#ifndef SENTRIO_LUA_STRUCT_H
#define SENTRIO_LUA_STRUCT_H

#include "base/platform.h"

#include "lua/api.h"

/* Push the library's table. */
void struct_open(lua_State *L);

#endif
