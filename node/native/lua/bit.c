#include "lua/bit.h"

/* Return the argument as 32 bits. Adding 2^52 + 2^51 rounds a number to an integer, with ties to
   even, and leaves the integer's low 32 bits in the low bits of the sum's representation. */
static uint32_t
bit_check(lua_State *L, int argument)
{
    double sum = luaL_checknumber(L, argument) + 6755399441055744.0;
    uint64_t image;
    memcpy(&image, &sum, sizeof image);
    return (uint32_t)image;
}

static int
bit_push(lua_State *L, uint32_t bits)
{
    lua_pushnumber(L, bits < 0x80000000u ? (double)bits : (double)bits - 4294967296.0);
    return 1;
}

static int
bit_tobit(lua_State *L)
{
    return bit_push(L, bit_check(L, 1));
}

static int
bit_bnot(lua_State *L)
{
    return bit_push(L, ~bit_check(L, 1));
}

static int
bit_bswap(lua_State *L)
{
    uint32_t bits = bit_check(L, 1);
    return bit_push(L, bits >> 24 | (bits >> 8 & 0xff00) | (bits & 0xff00) << 8 | bits << 24);
}

/* Define a function that combines any number of arguments. Like LuaBitOp, it checks the first
   argument, and then the others from last to first. */
#define BIT_COMBINE(name, operator)             \
    static int name(lua_State *L)               \
    {                                           \
        uint32_t bits = bit_check(L, 1);        \
        for (int i = lua_gettop(L); i > 1; i--) \
            bits operator bit_check(L, i);      \
        return bit_push(L, bits);               \
    }

BIT_COMBINE(bit_band, &=)
BIT_COMBINE(bit_bor, |=)
BIT_COMBINE(bit_bxor, ^=)

/* Define a shift or a rotation. The low five bits of the second argument are the distance. */
#define BIT_SHIFT(name, result)                   \
    static int name(lua_State *L)                 \
    {                                             \
        uint32_t bits = bit_check(L, 1);          \
        unsigned distance = bit_check(L, 2) & 31; \
        return bit_push(L, result);               \
    }

#define BIT_COMPLEMENT ((32 - distance) & 31)

BIT_SHIFT(bit_lshift, bits << distance)
BIT_SHIFT(bit_rshift, bits >> distance)
BIT_SHIFT(bit_arshift, bits >> distance | (bits >> 31 ? ~(UINT32_MAX >> distance) : 0))
BIT_SHIFT(bit_rol, bits << distance | bits >> BIT_COMPLEMENT)
BIT_SHIFT(bit_ror, bits >> distance | bits << BIT_COMPLEMENT)

static int
bit_tohex(lua_State *L)
{
    uint32_t bits = bit_check(L, 1);
    int32_t count = 8;
    if (lua_type(L, 2) != LUA_TNONE) {
        uint32_t wanted = bit_check(L, 2);
        memcpy(&count, &wanted, sizeof count);
    }
    const char *digits = count < 0 ? "0123456789ABCDEF" : "0123456789abcdef";
    if (count < -8 || count > 8)
        count = 8;
    else if (count < 0)
        count = -count;
    char text[8];
    for (int i = count; i > 0; i--, bits >>= 4)
        text[i - 1] = digits[bits & 15];
    lua_pushlstring(L, text, (size_t)count);
    return 1;
}

static const LuaFunction bit_functions[] = {
    {"arshift", bit_arshift},
    {"band", bit_band},
    {"bnot", bit_bnot},
    {"bor", bit_bor},
    {"bswap", bit_bswap},
    {"bxor", bit_bxor},
    {"lshift", bit_lshift},
    {"rol", bit_rol},
    {"ror", bit_ror},
    {"rshift", bit_rshift},
    {"tobit", bit_tobit},
    {"tohex", bit_tohex},
    {NULL, NULL},
};

void
bit_open(lua_State *L)
{
    lua_createtable(L, 0, 12);
    lua_api_add_functions(L, bit_functions, 0);
}
