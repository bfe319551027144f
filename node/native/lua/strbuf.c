#include "lua/strbuf.h"

#include "lua/machine.h"

#define STRBUF_MIN_BYTES 1024
#define STRBUF_MAX_CACHED_BYTES (64 * 1024) /* A larger buffer is freed after the call. */

void
strbuf_open(Strbuf *buffer, lua_State *L)
{
    buffer->L = L;
    buffer->data = lua_touserdata(L, lua_upvalueindex(1));
    buffer->length = 0;
    buffer->capacity = buffer->data == NULL ? 0 : lua_objlen(L, lua_upvalueindex(1));
}

void
strbuf_grow(Strbuf *buffer, size_t size)
{
    assert(size > buffer->capacity - buffer->length);
    if (size > SIZE_MAX / 4 || buffer->length > SIZE_MAX / 4)
        luaL_error(buffer->L, "not enough memory");
    size_t capacity = buffer->capacity < STRBUF_MIN_BYTES ? STRBUF_MIN_BYTES : buffer->capacity * 2;
    if (capacity < buffer->length + size)
        capacity = buffer->length + size;
    char *data = lua_newuserdata(buffer->L, capacity);
    if (buffer->length > 0)
        memcpy(data, buffer->data, buffer->length);
    lua_replace(buffer->L, lua_upvalueindex(1));
    buffer->data = data;
    buffer->capacity = capacity;
}

void
strbuf_push(Strbuf *buffer)
{
    machine_push_string(buffer->L, buffer->data == NULL ? "" : buffer->data, buffer->length);
    if (buffer->capacity > STRBUF_MAX_CACHED_BYTES) {
        lua_pushnil(buffer->L);
        lua_replace(buffer->L, lua_upvalueindex(1));
    }
}
