/* The library `bit`: operations on 32 bits, with the results of BitOp. */

#include "lua51.h"

#include <stdint.h>
#include <string.h>

/* Return the argument as 32 bits. Adding 2^52 + 2^51 rounds a number to an integer, the nearest
   even one in doubt, and leaves its last 32 bits in those of the sum. */
static uint32_t
check_bits(lua_State *L, int argument)
{
    double sum = luaL_checknumber(L, argument) + 6755399441055744.0;
    uint64_t image;
    memcpy(&image, &sum, sizeof image);
    return (uint32_t)image;
}

static int
push_bits(lua_State *L, uint32_t bits)
{
    lua_pushnumber(L, bits < 0x80000000u ? (double)bits : (double)bits - 4294967296.0);
    return 1;
}

static int
bit_tobit(lua_State *L)
{
    return push_bits(L, check_bits(L, 1));
}

static int
bit_bnot(lua_State *L)
{
    return push_bits(L, ~check_bits(L, 1));
}

static int
bit_bswap(lua_State *L)
{
    uint32_t bits = check_bits(L, 1);
    return push_bits(L, bits >> 24 | (bits >> 8 & 0xff00) | (bits & 0xff00) << 8 | bits << 24);
}

/* These take any number of arguments. BitOp checks them from the last to the second. */
#define COMBINE(name, operator)                 \
    static int name(lua_State *L)               \
    {                                           \
        uint32_t bits = check_bits(L, 1);       \
        for (int i = lua_gettop(L); i > 1; i--) \
            bits operator check_bits(L, i);     \
        return push_bits(L, bits);              \
    }

COMBINE(bit_band, &=)
COMBINE(bit_bor, |=)
COMBINE(bit_bxor, ^=)

/* The last five bits of the second argument are the distance. */
#define SHIFT(name, result)                        \
    static int name(lua_State *L)                  \
    {                                              \
        uint32_t bits = check_bits(L, 1);          \
        unsigned distance = check_bits(L, 2) & 31; \
        return push_bits(L, result);               \
    }

#define BACK ((32 - distance) & 31)

SHIFT(bit_lshift, bits << distance)
SHIFT(bit_rshift, bits >> distance)
SHIFT(bit_arshift, bits >> distance | (bits >> 31 ? ~(UINT32_MAX >> distance) : 0))
SHIFT(bit_rol, bits << distance | bits >> BACK)
SHIFT(bit_ror, bits >> distance | bits << BACK)

static int
bit_tohex(lua_State *L)
{
    uint32_t bits = check_bits(L, 1);
    int32_t count = 8;
    if (lua_type(L, 2) != LUA_TNONE) {
        uint32_t wanted = check_bits(L, 2);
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

static const Entry functions[] = {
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
open_bit(lua_State *L)
{
    lua_createtable(L, 0, 12);
    add_functions(L, functions, 0);
}
