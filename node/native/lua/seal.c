#include "lua/seal.h"

#include "lua/machine.h"

/* If the first argument is a read-only view (seal.h), push the real table behind it and return 1.
   The second upvalue maps each view to its real table. */
static int
seal_push_real(lua_State *L)
{
    lua_pushvalue(L, 1);
    lua_rawget(L, lua_upvalueindex(2));
    if (lua_type(L, -1) != LUA_TNIL)
        return 1;
    lua_pop(L, 1);
    return 0;
}

/* Wrap a function that reads a table, so that it gets the real table instead of a read-only
   view. */
static int
seal_read(lua_State *L)
{
    if (seal_push_real(L))
        lua_replace(L, 1);
    return lua_tocfunction(L, lua_upvalueindex(1))(L);
}

/* Wrap a function that changes a table, so that it raises an error for a read-only view. */
static int
seal_write(lua_State *L)
{
    if (seal_push_real(L)) {
        lua_pushstring(L, "Attempt to modify a readonly table");
        return lua_error(L);
    }
    return lua_tocfunction(L, lua_upvalueindex(1))(L);
}

/* Wrap unpack() with a check of the range. Lua's own check can overflow an int, and Lua would then
   write beyond its stack (CVE-2025-46817). */
static int
seal_unpack(lua_State *L)
{
    if (lua_type(L, 1) == LUA_TTABLE) {
        int64_t first = lua_isnumber(L, 2) ? (int)luaL_checkinteger(L, 2) : 1;
        int64_t last =
            lua_isnumber(L, 3) ? (int)luaL_checkinteger(L, 3) : (int64_t)lua_objlen(L, 1);
        if (last - first >= INT_MAX)
            return luaL_error(L, "too many results to unpack");
    }
    return lua_tocfunction(L, lua_upvalueindex(1))(L);
}

/* A generous estimate of the C stack for one level of pattern matching, as in portable.lua. */
#define SEAL_MATCH_FRAME_BYTES 256

/* Wrap string.find(), match(), gmatch() or gsub() with a check of the C stack. Lua 5.1 recurses
   without a limit for each quantifier and parenthesis of a pattern. Escaped characters are counted
   too, because the estimate must never be too low. The second upvalue says whether a fourth
   argument disables pattern matching, as it does for find(). */
static int
seal_match(lua_State *L)
{
    size_t levels = 0;
    int is_plain = lua_toboolean(L, lua_upvalueindex(2)) && lua_toboolean(L, 4);
    if (!is_plain && lua_type(L, 2) == LUA_TSTRING) {
        for (const char *at = lua_tolstring(L, 2, NULL); *at != '\0'; at++)
            levels += (*at >= '(' && *at <= '+') || *at == '-' || *at == '?';
    }
    /* gsub has a large stack frame, and can recurse through the script's replacement function. */
    if (!machine_has_c_stack(0))
        return luaL_error(L, "C stack overflow");
    if (!machine_has_c_stack(levels * SEAL_MATCH_FRAME_BYTES))
        return luaL_error(L, "pattern too complex");
    return lua_tocfunction(L, lua_upvalueindex(1))(L);
}

/* Replace pairs(). For a read-only view, return a version of `next` that iterates over the real
   table. For any other table, return Lua's own `next`. */
static int
seal_pairs(lua_State *L)
{
    luaL_checktype(L, 1, LUA_TTABLE);
    int is_view = seal_push_real(L);
    lua_pushvalue(L, is_view ? lua_upvalueindex(3) : lua_upvalueindex(1));
    lua_pushvalue(L, 1);
    lua_pushnil(L);
    return 3;
}

/* Replace pcall(). An error of redis.call is a table with a field `err`, and this pcall returns the
   string in that field instead of the table. */
static int
seal_pcall(lua_State *L)
{
    int count = lua_gettop(L);
    /* Push true, the first result of a successful call. If pcall has no arguments, this value
       itself is called, and the call fails, as in Redis. */
    lua_pushboolean(L, 1);
    if (count > 0)
        lua_insert(L, 1);
    if (lua_pcall(L, count > 0 ? count - 1 : 0, LUA_MULTRET, 0) == 0)
        return lua_gettop(L);
    int error = lua_gettop(L);
    if (lua_type(L, error) == LUA_TTABLE) {
        /* As in Redis, an `err` that is not a string or a number is returned after the table. */
        lua_getfield(L, error, "err");
        if (lua_type(L, -1) == LUA_TSTRING || lua_type(L, -1) == LUA_TNUMBER)
            lua_replace(L, error);
    }
    lua_pushboolean(L, 0);
    lua_insert(L, error);
    return lua_gettop(L) - error + 1;
}

/* Wrap a function that compiles code, such as loadstring(). The converter (the second upvalue)
   rewrites the arguments first. The compiled function gets the scripts' environment (the third
   upvalue). */
static int
seal_compile(lua_State *L)
{
    lua_pushvalue(L, lua_upvalueindex(2));
    lua_insert(L, 1);
    lua_call(L, lua_gettop(L) - 1, LUA_MULTRET);
    int results = lua_tocfunction(L, lua_upvalueindex(1))(L);
    if (lua_type(L, -results) == LUA_TFUNCTION) {
        lua_pushvalue(L, lua_upvalueindex(3));
        lua_setfenv(L, -results - 1);
    }
    return results;
}

/* Factories for the wrappers. Each factory returns a wrapper whose upvalues are its arguments:

       reading(function, views)      compiling(function, converter, environment)
       writing(function, views)      matching(function, has plain mode)
       unpacking(function)           pairing(next, views, guarded next) */

static int
seal_make_reading(lua_State *L)
{
    lua_settop(L, 2);
    lua_pushcclosure(L, seal_read, 2);
    return 1;
}

static int
seal_make_writing(lua_State *L)
{
    lua_settop(L, 2);
    lua_pushcclosure(L, seal_write, 2);
    return 1;
}

static int
seal_make_compiling(lua_State *L)
{
    lua_settop(L, 3);
    lua_pushcclosure(L, seal_compile, 3);
    return 1;
}

static int
seal_make_unpacking(lua_State *L)
{
    lua_settop(L, 1);
    lua_pushcclosure(L, seal_unpack, 1);
    return 1;
}

static int
seal_make_matching(lua_State *L)
{
    lua_settop(L, 2);
    lua_pushcclosure(L, seal_match, 2);
    return 1;
}

static int
seal_make_pairing(lua_State *L)
{
    lua_settop(L, 3);
    lua_pushcclosure(L, seal_pairs, 3);
    return 1;
}

static const LuaFunction seal_functions[] = {
    {"compiling", seal_make_compiling}, {"matching", seal_make_matching},
    {"pairing", seal_make_pairing},     {"pcall", seal_pcall},
    {"reading", seal_make_reading},     {"unpacking", seal_make_unpacking},
    {"writing", seal_make_writing},     {NULL, NULL},
};

void
seal_add_functions(lua_State *L)
{
    lua_api_add_functions(L, seal_functions, 0);
}
