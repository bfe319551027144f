/* math.random and math.randomseed, with the 48-bit generator of lrand48(), which Redis uses. As in
   Redis, integer arguments are truncated to 32 bits. */

#ifndef SENTRIO_LUA_RANDOM_H
#define SENTRIO_LUA_RANDOM_H

#include "base/platform.h"

#include "lua/api.h"

/* Add `random` and `randomseed`, with a new generator, to the table on top of the stack. */
void random_add_functions(lua_State *L);

#endif
