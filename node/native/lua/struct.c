#include "lua/struct.h"

#include <ctype.h>

#include "base/number.h"
#include "lua/machine.h"
#include "lua/strbuf.h"

#define STRUCT_MAX_INTEGER_BYTES 32
#define STRUCT_DEFAULT_ALIGNMENT 8

/* The state of parsing a format string. */
typedef struct {
    lua_State *L;
    const char *next;
    int big_endian;
    size_t alignment;
} StructFormat;

/* Read a decimal count from the format. Return `fallback` if no digit follows. */
static int
struct_read_count(StructFormat *format, int fallback)
{
    if (!isdigit((unsigned char)*format->next))
        return fallback;
    int count = 0;
    while (isdigit((unsigned char)*format->next)) {
        int digit = *format->next++ - '0';
        if (count > (INT_MAX - digit) / 10)
            luaL_error(format->L, "integral size overflow");
        count = count * 10 + digit;
    }
    return count;
}

/* Read the count that follows an option, if any, and return the option's size in bytes. Return 0
   for an option without a fixed size. */
static size_t
struct_read_size(StructFormat *format, char option)
{
    int size;
    switch (option) {
    case 'b':
    case 'B':
    case 'x':
        return 1;
    case 'h':
    case 'H':
        return 2;
    case 'f':
        return 4;
    case 'l':
    case 'L':
    case 'T':
    case 'd':
        return 8;
    case 'c':
        return (size_t)struct_read_count(format, 1);
    case 'i':
    case 'I':
        size = struct_read_count(format, 4);
        if (size > STRUCT_MAX_INTEGER_BYTES)
            luaL_error(format->L, "integral size %d is larger than limit of %d", size,
                       STRUCT_MAX_INTEGER_BYTES);
        return (size_t)size;
    default:
        return 0;
    }
}

/* Return how many bytes of padding are needed at `position` to align the value of a format
   option. */
static size_t
struct_get_padding(const StructFormat *format, size_t position, char option, size_t size)
{
    if (size == 0 || option == 'c')
        return 0;
    if (size > format->alignment)
        size = format->alignment;
    return (size - (position & (size - 1))) & (size - 1);
}

static void
struct_apply_control(StructFormat *format, char option)
{
    int alignment;
    char message[] = "invalid format option '?'";
    switch (option) {
    case ' ':
        return;
    case '>':
        format->big_endian = 1;
        return;
    case '<':
        format->big_endian = 0;
        return;
    case '!':
        alignment = struct_read_count(format, STRUCT_DEFAULT_ALIGNMENT);
        if (alignment == 0 || alignment & (alignment - 1))
            luaL_error(format->L, "alignment %d is not a power of 2", alignment);
        format->alignment = (size_t)alignment;
        return;
    default:
        message[sizeof message - 3] = option;
        luaL_argerror(format->L, 1, message);
    }
}

/* Convert a number to a 64-bit integer as Redis does on x86-64, even if it is out of range. */
static uint64_t
struct_to_bits(double number)
{
    if (number < 0)
        return number >= -9223372036854775808.0 ? (uint64_t)(int64_t)number : (uint64_t)1 << 63;
    if (number != number)
        return (uint64_t)1 << 63;
    return number < 18446744073709551616.0 ? (uint64_t)number : 0;
}

/* Add an integer as `size` bytes, truncated or padded with zeros. */
static void
struct_pack_bits(Strbuf *buffer, uint64_t bits, size_t size, int big_endian)
{
    assert(size <= STRUCT_MAX_INTEGER_BYTES);
    if (size > 0)
        number_write_uint(strbuf_extend(buffer, size), bits, size, big_endian);
}

static int
struct_pack(lua_State *L)
{
    StructFormat format = {L, luaL_checklstring(L, 1, NULL), 0, 1};
    int argument = 2;
    Strbuf buffer;
    strbuf_open(&buffer, L);
    lua_pushnil(L); /* This makes errors report a missing argument as nil, not "no value". */
    while (*format.next) {
        char option = *format.next++;
        size_t size = struct_read_size(&format, option);
        for (size_t i = struct_get_padding(&format, buffer.length, option, size); i > 0; i--)
            strbuf_add_byte(&buffer, 0);
        switch (option) {
        case 'b':
        case 'B':
        case 'h':
        case 'H':
        case 'l':
        case 'L':
        case 'T':
        case 'i':
        case 'I':
            struct_pack_bits(&buffer, struct_to_bits(luaL_checknumber(L, argument++)), size,
                             format.big_endian);
            break;
        case 'x':
            strbuf_add_byte(&buffer, 0);
            break;
        case 'f': {
            float number = (float)luaL_checknumber(L, argument++);
            uint32_t image;
            memcpy(&image, &number, sizeof image);
            struct_pack_bits(&buffer, image, size, format.big_endian);
            break;
        }
        case 'd': {
            double number = luaL_checknumber(L, argument++);
            uint64_t image;
            memcpy(&image, &number, sizeof image);
            struct_pack_bits(&buffer, image, size, format.big_endian);
            break;
        }
        case 'c':
        case 's': {
            size_t length;
            const char *text = luaL_checklstring(L, argument++, &length);
            if (size == 0)
                size = length;
            if (length < size)
                return luaL_argerror(L, argument, "string too short");
            strbuf_add(&buffer, text, size);
            if (option == 's')
                strbuf_add_byte(&buffer, 0);
            break;
        }
        default:
            struct_apply_control(&format, option);
        }
    }
    strbuf_push(&buffer);
    return 1;
}

static int
struct_unpack(lua_State *L)
{
    StructFormat format = {L, luaL_checklstring(L, 1, NULL), 0, 1};
    size_t length;
    const char *data = luaL_checklstring(L, 2, &length);
    size_t position = (size_t)luaL_optinteger(L, 3, 1);
    if (position == 0)
        return luaL_argerror(L, 3, "offset must be 1 or greater");
    position--;
    lua_settop(L, 2);
    while (*format.next) {
        char option = *format.next++;
        size_t size = struct_read_size(&format, option);
        position += struct_get_padding(&format, position, option, size);
        if (size > length || position > length - size)
            return luaL_argerror(L, 2, "data string too short");
        luaL_checkstack(L, 2, "too many results");
        const char *at = data + position;
        const unsigned char *bytes = (const unsigned char *)at;
        switch (option) {
        case 'b':
        case 'h':
        case 'l':
        case 'i': {
            uint64_t bits = number_read_uint(bytes, size, format.big_endian);
            /* Extend the sign. For sizes above 8 bytes, Redis shifts by more than 63 bits here, and
               x86-64 takes the distance modulo 64. `& 63` gives the same result. */
            uint64_t signs = ~(uint64_t)0 << ((size * 8 - 1) & 63);
            if (bits & signs)
                bits |= signs;
            lua_pushnumber(L, bits >> 63 ? -(double)(~bits + 1) : (double)bits);
            break;
        }
        case 'B':
        case 'H':
        case 'L':
        case 'T':
        case 'I':
            lua_pushnumber(L, (double)number_read_uint(bytes, size, format.big_endian));
            break;
        case 'x':
            break;
        case 'f': {
            uint32_t image = (uint32_t)number_read_uint(bytes, size, format.big_endian);
            float number;
            memcpy(&number, &image, sizeof number);
            lua_pushnumber(L, number);
            break;
        }
        case 'd': {
            uint64_t image = number_read_uint(bytes, size, format.big_endian);
            double number;
            memcpy(&number, &image, sizeof number);
            lua_pushnumber(L, number);
            break;
        }
        case 'c':
            if (size == 0) {
                if (lua_gettop(L) == 2 || !lua_isnumber(L, -1))
                    return luaL_error(L, "format 'c0' needs a previous size");
                size = struct_to_bits(lua_tonumber(L, -1));
                lua_pop(L, 1);
                if (size > length || position > length - size)
                    return luaL_argerror(L, 2, "data string too short");
            }
            machine_push_string(L, at, size);
            break;
        case 's': {
            const char *end = memchr(at, 0, length - position);
            if (end == NULL)
                return luaL_error(L, "unfinished string in data");
            size = (size_t)(end - at) + 1;
            machine_push_string(L, at, size - 1);
            break;
        }
        default:
            struct_apply_control(&format, option);
        }
        position += size;
    }
    lua_pushinteger(L, (ptrdiff_t)(position + 1));
    return lua_gettop(L) - 2;
}

static int
struct_size(lua_State *L)
{
    StructFormat format = {L, luaL_checklstring(L, 1, NULL), 0, 1};
    size_t position = 0;
    while (*format.next) {
        char option = *format.next++;
        size_t size = struct_read_size(&format, option);
        position += struct_get_padding(&format, position, option, size);
        if (option == 's')
            return luaL_argerror(L, 1, "option 's' has no fixed size");
        if (option == 'c' && size == 0)
            return luaL_argerror(L, 1, "option 'c0' has no fixed size");
        if (!isalnum((unsigned char)option))
            struct_apply_control(&format, option);
        position += size;
    }
    lua_pushinteger(L, (ptrdiff_t)position);
    return 1;
}

static const LuaFunction struct_functions[] = {
    {"pack", struct_pack},
    {"size", struct_size},
    {"unpack", struct_unpack},
    {NULL, NULL},
};

void
struct_open(lua_State *L)
{
    lua_createtable(L, 0, 3);
    lua_api_add_functions(L, struct_functions, 0);
}
