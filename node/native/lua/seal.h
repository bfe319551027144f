/* Wrappers that make Lua's standard functions safe for scripts. lua/seal.lua installs them, and
   lua/portable.lua has the fallbacks.

   A read-only table is an empty table, the *view*, whose metatable leads to the real table.
   Standard functions that ignore metatables must not be given the view. Each wrapper has the
   original function as its first upvalue, and calls it in the same frame, so that errors name the
   script's call. */

#ifndef SENTRIO_LUA_SEAL_H
#define SENTRIO_LUA_SEAL_H

#include "base/platform.h"

#include "lua/api.h"

/* Add `pcall`, and the functions that create wrappers, to the table on top of the stack. */
void seal_add_functions(lua_State *L);

#endif
