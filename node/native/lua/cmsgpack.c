#include "lua/cmsgpack.h"

#include "base/number.h"
#include "lua/machine.h"
#include "lua/strbuf.h"

/* Tables that are nested deeper than this are packed as nil. */
#define CMSGPACK_MAX_DEPTH 16

/* Add a type byte and a big-endian integer of `size` bytes. */
static void
cmsgpack_add_integer(Strbuf *buffer, int first, uint64_t value, int size)
{
    assert(size >= 0 && size <= 8);
    unsigned char *to = strbuf_extend(buffer, 1 + size);
    *to = first;
    number_write_uint(to + 1, value, size, 1);
}

static void
cmsgpack_pack_number(Strbuf *buffer, double number)
{
    if (number >= -9223372036854775808.0 && number < 9223372036854775808.0
        && number == (double)(int64_t)number) {
        int64_t value = (int64_t)number;
        uint64_t bits = (uint64_t)value;
        if (value >= -32 && value <= 127)
            cmsgpack_add_integer(buffer, (int)(bits & 0xff), 0, 0);
        else if (value > 0 && value <= 0xff)
            cmsgpack_add_integer(buffer, 0xcc, bits, 1);
        else if (value > 0 && value <= 0xffff)
            cmsgpack_add_integer(buffer, 0xcd, bits, 2);
        else if (value > 0 && value <= 0xffffffff)
            cmsgpack_add_integer(buffer, 0xce, bits, 4);
        else if (value > 0)
            cmsgpack_add_integer(buffer, 0xcf, bits, 8);
        else if (value >= INT8_MIN)
            cmsgpack_add_integer(buffer, 0xd0, bits, 1);
        else if (value >= INT16_MIN)
            cmsgpack_add_integer(buffer, 0xd1, bits, 2);
        else if (value >= INT32_MIN)
            cmsgpack_add_integer(buffer, 0xd2, bits, 4);
        else
            cmsgpack_add_integer(buffer, 0xd3, bits, 8);
        return;
    }
    float single = fabs(number) <= 3.4028234663852886e38 || isinf(number) ? (float)number : 0;
    if ((double)single == number) {
        uint32_t image;
        memcpy(&image, &single, sizeof image);
        cmsgpack_add_integer(buffer, 0xca, image, 4);
    } else {
        uint64_t image;
        memcpy(&image, &number, sizeof image);
        cmsgpack_add_integer(buffer, 0xcb, image, 8);
    }
}

static void
cmsgpack_pack_string(Strbuf *buffer, const char *text, size_t length)
{
    if (length < 32)
        cmsgpack_add_integer(buffer, 0xa0 | (int)length, 0, 0);
    else if (length <= 0xff)
        cmsgpack_add_integer(buffer, 0xd9, length, 1);
    else if (length <= 0xffff)
        cmsgpack_add_integer(buffer, 0xda, length, 2);
    else
        cmsgpack_add_integer(buffer, 0xdb, length, 4);
    strbuf_add(buffer, text, length);
}

/* Append the header of an array or a map. The type byte is `fixed` plus the length for a length
   below 16, `first` for a 16-bit length, and `first` + 1 for a 32-bit length. */
static void
cmsgpack_pack_length(Strbuf *buffer, int fixed, int first, size_t length)
{
    if (length < 16)
        cmsgpack_add_integer(buffer, fixed | (int)length, 0, 0);
    else if (length <= 0xffff)
        cmsgpack_add_integer(buffer, first, length, 2);
    else
        cmsgpack_add_integer(buffer, first + 1, length, 4);
}

/* Count the elements of the table on top of the stack. Return whether the table is an array, that
   is, whether its keys are 1, 2, 3 and so on. */
static int
cmsgpack_count_elements(lua_State *L, size_t *count)
{
    assert(lua_type(L, -1) == LUA_TTABLE);
    double last = 0;
    int array = 1;
    *count = 0;
    lua_pushnil(L);
    while (lua_next(L, -2)) {
        lua_pop(L, 1);
        ++*count;
        double key = lua_type(L, -1) == LUA_TNUMBER ? lua_tonumber(L, -1) : 0;
        if (!(key >= 1 && floor(key) == key))
            array = 0;
        else if (key > last)
            last = key;
    }
    return array && last == (double)*count;
}

/* Pack the value on top of the stack, and remove it. */
static void
cmsgpack_pack_value(Strbuf *buffer, int depth)
{
    lua_State *L = buffer->L;
    size_t length;
    const char *text;
    switch (lua_type(L, -1)) {
    case LUA_TSTRING:
        text = lua_tolstring(L, -1, &length);
        cmsgpack_pack_string(buffer, text, length);
        break;
    case LUA_TNUMBER:
        cmsgpack_pack_number(buffer, lua_tonumber(L, -1));
        break;
    case LUA_TBOOLEAN:
        strbuf_add_byte(buffer, lua_toboolean(L, -1) ? (char)0xc3 : (char)0xc2);
        break;
    case LUA_TTABLE:
        if (depth == CMSGPACK_MAX_DEPTH) {
            strbuf_add_byte(buffer, (char)0xc0);
            break;
        }
        luaL_checkstack(L, 4, "in function pack");
        if (cmsgpack_count_elements(L, &length)) {
            cmsgpack_pack_length(buffer, 0x90, 0xdc, length);
            for (size_t i = 1; i <= length; i++) {
                lua_rawgeti(L, -1, (int)i);
                cmsgpack_pack_value(buffer, depth + 1);
            }
        } else {
            cmsgpack_pack_length(buffer, 0x80, 0xde, length);
            lua_pushnil(L);
            while (lua_next(L, -2)) {
                lua_pushvalue(L, -2);
                cmsgpack_pack_value(buffer, depth + 1);
                cmsgpack_pack_value(buffer, depth + 1);
            }
        }
        break;
    default:
        strbuf_add_byte(buffer, (char)0xc0);
    }
    lua_pop(L, 1);
}

static int
cmsgpack_pack(lua_State *L)
{
    int count = lua_gettop(L);
    if (count == 0)
        return luaL_argerror(L, 0, "MessagePack pack needs input.");
    luaL_checkstack(L, 2, "Too many arguments for MessagePack pack.");
    Strbuf buffer;
    strbuf_open(&buffer, L);
    for (int i = 1; i <= count; i++) {
        lua_pushvalue(L, i);
        cmsgpack_pack_value(&buffer, 0);
    }
    strbuf_push(&buffer);
    return 1;
}

typedef struct {
    lua_State *L;
    const unsigned char *next;
    size_t left;
} CmsgpackReader;

/* Return the next `size` bytes. */
static const unsigned char *
cmsgpack_read(CmsgpackReader *reader, size_t size)
{
    if (size > reader->left)
        luaL_error(reader->L, "Missing bytes in input.");
    const unsigned char *bytes = reader->next;
    reader->next += size;
    reader->left -= size;
    return bytes;
}

static uint64_t
cmsgpack_read_integer(CmsgpackReader *reader, size_t size)
{
    assert(size <= 8);
    return number_read_uint(cmsgpack_read(reader, size), size, 1);
}

/* Read and push an integer of `size` bytes. As in Redis, 8-byte integers are always signed. */
static void
cmsgpack_unpack_integer(CmsgpackReader *reader, size_t size, int is_signed)
{
    uint64_t bits = cmsgpack_read_integer(reader, size);
    uint64_t sign = (uint64_t)1 << (size * 8 - 1);
    if ((is_signed || size == 8) && bits & sign)
        lua_pushnumber(reader->L, -(double)(~(bits | ~(sign - 1)) + 1));
    else
        lua_pushnumber(reader->L, (double)bits);
}

static void
cmsgpack_unpack_string(CmsgpackReader *reader, size_t length)
{
    const unsigned char *bytes = cmsgpack_read(reader, length);
    machine_push_string(reader->L, (const char *)bytes, length);
}

static void cmsgpack_unpack_value(CmsgpackReader *reader);

/* Push an empty table for an array or a map. Raise an error if the C stack has no room to unpack
   another level of nesting. */
static void
cmsgpack_open_table(lua_State *L)
{
    if (!machine_has_c_stack(0))
        luaL_error(L, "C stack overflow");
    lua_createtable(L, 0, 0);
}

static void
cmsgpack_unpack_array(CmsgpackReader *reader, size_t length)
{
    lua_State *L = reader->L;
    cmsgpack_open_table(L);
    for (size_t i = 1; i <= length; i++) {
        luaL_checkstack(L, 1, "in function mp_decode_to_lua_array");
        lua_pushnumber(L, (double)i);
        cmsgpack_unpack_value(reader);
        lua_rawset(L, -3);
    }
}

static void
cmsgpack_unpack_map(CmsgpackReader *reader, size_t length)
{
    lua_State *L = reader->L;
    cmsgpack_open_table(L);
    while (length-- > 0) {
        cmsgpack_unpack_value(reader);
        cmsgpack_unpack_value(reader);
        lua_settable(L, -3); /* This raises an error if the key is nil or NaN. */
    }
}

/* Push the next value. */
static void
cmsgpack_unpack_value(CmsgpackReader *reader)
{
    lua_State *L = reader->L;
    luaL_checkstack(L, 1,
                    "too many return values at once; use unpack_one or unpack_limit instead.");
    unsigned first = cmsgpack_read(reader, 1)[0];
    if (first <= 0x7f) {
        lua_pushnumber(L, first);
        return;
    }
    if (first <= 0x8f) {
        cmsgpack_unpack_map(reader, first & 15);
        return;
    }
    if (first <= 0x9f) {
        cmsgpack_unpack_array(reader, first & 15);
        return;
    }
    if (first <= 0xbf) {
        cmsgpack_unpack_string(reader, first & 31);
        return;
    }
    if (first >= 0xe0) {
        lua_pushnumber(L, (double)first - 256);
        return;
    }
    switch (first) {
    case 0xc0:
        lua_pushnil(L);
        return;
    case 0xc2:
    case 0xc3:
        lua_pushboolean(L, first == 0xc3);
        return;
    case 0xca: {
        uint32_t image = (uint32_t)cmsgpack_read_integer(reader, 4);
        float number;
        memcpy(&number, &image, sizeof number);
        lua_pushnumber(L, number);
        return;
    }
    case 0xcb: {
        uint64_t image = cmsgpack_read_integer(reader, 8);
        double number;
        memcpy(&number, &image, sizeof number);
        lua_pushnumber(L, number);
        return;
    }
    case 0xcc:
    case 0xcd:
    case 0xce:
    case 0xcf:
        cmsgpack_unpack_integer(reader, (size_t)1 << (first - 0xcc), 0);
        return;
    case 0xd0:
    case 0xd1:
    case 0xd2:
    case 0xd3:
        cmsgpack_unpack_integer(reader, (size_t)1 << (first - 0xd0), 1);
        return;
    case 0xd9:
    case 0xda:
    case 0xdb:
        cmsgpack_unpack_string(reader, cmsgpack_read_integer(reader, (size_t)1 << (first - 0xd9)));
        return;
    case 0xdc:
    case 0xdd:
        cmsgpack_unpack_array(reader, cmsgpack_read_integer(reader, (size_t)2 << (first - 0xdc)));
        return;
    case 0xde:
    case 0xdf:
        cmsgpack_unpack_map(reader, cmsgpack_read_integer(reader, (size_t)2 << (first - 0xde)));
        return;
    default:
        luaL_error(L, "Bad data format in input.");
    }
}

/* Unpack up to `limit` values, starting at `offset`. The Lua results are the offset of the next
   value (-1 at the end of the input), followed by the values. If `limit` and `offset` are both 0,
   the results are all values, without an offset. */
static int
cmsgpack_unpack_from(lua_State *L, ptrdiff_t limit, ptrdiff_t offset)
{
    size_t length;
    const char *data = luaL_checklstring(L, 1, &length);
    if (offset < 0 || limit < 0)
        return luaL_error(L, "Invalid request to unpack with offset of %d and limit of %d.",
                          (int)offset, (int)length);
    if ((size_t)offset > length)
        return luaL_error(L, "Start offset %d greater than input length %d.", (int)offset,
                          (int)length);
    int all = limit == 0 && offset == 0;
    CmsgpackReader reader = {L, (const unsigned char *)data + offset, length - (size_t)offset};
    lua_settop(L, 1);
    for (ptrdiff_t i = 0; reader.left > 0 && (all || i < limit); i++)
        cmsgpack_unpack_value(&reader);
    if (!all) {
        luaL_checkstack(L, 1, "in function mp_unpack_full");
        lua_pushnumber(L, reader.left == 0 ? -1 : (double)(length - reader.left));
        lua_insert(L, 2);
    }
    return lua_gettop(L) - 1;
}

static int
cmsgpack_unpack(lua_State *L)
{
    return cmsgpack_unpack_from(L, 0, 0);
}

static int
cmsgpack_unpack_one(lua_State *L)
{
    return cmsgpack_unpack_from(L, 1, luaL_optinteger(L, 2, 0));
}

static int
cmsgpack_unpack_limit(lua_State *L)
{
    ptrdiff_t limit = luaL_checkinteger(L, 2);
    return cmsgpack_unpack_from(L, limit, luaL_optinteger(L, 3, 0));
}

static const LuaFunction cmsgpack_functions[] = {
    {"pack", cmsgpack_pack},
    {"unpack", cmsgpack_unpack},
    {"unpack_limit", cmsgpack_unpack_limit},
    {"unpack_one", cmsgpack_unpack_one},
    {NULL, NULL},
};

void
cmsgpack_open(lua_State *L)
{
    lua_createtable(L, 0, 8);
    lua_api_add_functions(L, cmsgpack_functions, 0);
    lua_pushstring(L, "cmsgpack");
    lua_setfield(L, -2, "_NAME");
    lua_pushstring(L, "lua-cmsgpack 0.4.0");
    lua_setfield(L, -2, "_VERSION");
    lua_pushstring(L, "Copyright (C) 2012, Salvatore Sanfilippo");
    lua_setfield(L, -2, "_COPYRIGHT");
    lua_pushstring(L, "MessagePack C implementation for Lua");
    lua_setfield(L, -2, "_DESCRIPTION");
}
