/* LuaMachine: runs scripts, and lets them call Python functions. lua_libraries.pyi documents the
   methods, and lua/portable.py has the fallback.

   A LuaMachine belongs to one Lua state. It holds the GIL while a script runs, so Lua's hook and
   the functions that scripts call can use Python objects directly. The callback `pause` may switch
   to another greenlet and back, with all frames of the script on the C stack.

   A Lua error unwinds C functions with longjmp(). So any resource that an error would leak is
   either stored in the LuaMachine, or used only while the memory limit is suspended. */

#ifndef SENTRIO_LUA_MACHINE_H
#define SENTRIO_LUA_MACHINE_H

#include "base/platform.h"

#include "lua/api.h"

extern PyTypeObject machine_type;

/* Push the table that interpreter.lua needs. The next LuaMachine that this thread creates will use
   the state `L`. */
void machine_open(lua_State *L);

/* Return whether the running script may use `more` bytes of the C stack beyond the caller's frame.
   Every function that recurses on a script's input must check this. */
int machine_has_c_stack(size_t more);

/* Push a string like lua_pushlstring(). Use this for all user data, because it stays fast when many
   long strings are similar (intern.h). */
void machine_push_string(lua_State *L, const char *text, size_t length);

#endif
