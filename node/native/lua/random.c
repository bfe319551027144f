#include "lua/random.h"

static uint64_t *
random_state(lua_State *L)
{
    return lua_touserdata(L, lua_upvalueindex(2));
}

static int
random_next(lua_State *L)
{
    uint64_t *state = random_state(L);
    *state = (*state * 0x5deece66d + 11) & 0xffffffffffff;
    double fraction = (double)((*state >> 17) % INT_MAX) / INT_MAX;
    int first = 1, last, count = lua_gettop(L);
    switch (count) {
    case 0:
        lua_pushnumber(L, fraction);
        return 1;
    case 1:
        last = (int)luaL_checkinteger(L, 1);
        break;
    case 2:
        first = (int)luaL_checkinteger(L, 1);
        last = (int)luaL_checkinteger(L, 2);
        break;
    default:
        return luaL_error(L, "wrong number of arguments");
    }
    if (first > last)
        return luaL_argerror(L, count, "interval is empty");
    /* As in Redis, the size overflows and becomes negative if the interval is too large for an
       int. */
    int size = (int)((uint32_t)last - (uint32_t)first + 1);
    lua_pushnumber(L, floor(fraction * size) + first);
    return 1;
}

static int
random_seed(lua_State *L)
{
    *random_state(L) = (uint64_t)(uint32_t)(int)luaL_checkinteger(L, 1) << 16 | 0x330e;
    return 0;
}

static const LuaFunction random_functions[] = {
    {"random", random_next},
    {"randomseed", random_seed},
    {NULL, NULL},
};

void
random_add_functions(lua_State *L)
{
    uint64_t *state = lua_newuserdata(L, sizeof *state);
    *state = 0x1234abcd330e;
    int shared = lua_gettop(L);
    lua_pushvalue(L, shared - 1);
    lua_api_add_functions(L, random_functions, shared);
    lua_pop(L, 2);
}
