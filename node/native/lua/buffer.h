/* Bytes that grow, for the result of a library's function.

   They are in a userdata, so that an error, which leaves a function at any point, frees them, and
   Lua's account of memory includes them. The userdata is kept in the function's first upvalue for
   the next call, unless it is large. No function calls Lua code while it writes, so no other call
   needs it meanwhile. */

#ifndef SENTRIO_BUFFER_H
#define SENTRIO_BUFFER_H

#include "lua51.h"

#include <stdint.h>
#include <string.h>

#define BUFFER_FIRST 1024
#define BUFFER_KEPT (64 * 1024)

typedef struct {
    lua_State *L;
    char *data;
    size_t length;
    size_t capacity;
} Buffer;

static inline void
buffer_open(Buffer *buffer, lua_State *L)
{
    buffer->L = L;
    buffer->data = lua_touserdata(L, lua_upvalueindex(1));
    buffer->length = 0;
    buffer->capacity = buffer->data == NULL ? 0 : lua_objlen(L, lua_upvalueindex(1));
}

/* Make room for `size` more bytes. Needs a free slot on the stack. */
static inline void
buffer_reserve(Buffer *buffer, size_t size)
{
    if (size <= buffer->capacity - buffer->length)
        return;
    if (size > SIZE_MAX / 4 || buffer->length > SIZE_MAX / 4)
        luaL_error(buffer->L, "not enough memory");
    size_t capacity = buffer->capacity < BUFFER_FIRST ? BUFFER_FIRST : buffer->capacity * 2;
    if (capacity < buffer->length + size)
        capacity = buffer->length + size;
    char *data = lua_newuserdata(buffer->L, capacity);
    if (buffer->length > 0)
        memcpy(data, buffer->data, buffer->length);
    lua_replace(buffer->L, lua_upvalueindex(1));
    buffer->data = data;
    buffer->capacity = capacity;
}

static inline void
buffer_add(Buffer *buffer, const char *bytes, size_t length)
{
    if (length == 0)
        return; /* memcpy takes no null pointer, which `data` is at first. */
    buffer_reserve(buffer, length);
    memcpy(buffer->data + buffer->length, bytes, length);
    buffer->length += length;
}

static inline void
buffer_add_byte(Buffer *buffer, char byte)
{
    buffer_reserve(buffer, 1);
    buffer->data[buffer->length++] = byte;
}

/* Push the bytes as a string, and free a large buffer. */
static inline void
buffer_push(Buffer *buffer)
{
    lua_pushlstring(buffer->L, buffer->data == NULL ? "" : buffer->data, buffer->length);
    if (buffer->capacity > BUFFER_KEPT) {
        lua_pushnil(buffer->L);
        lua_replace(buffer->L, lua_upvalueindex(1));
    }
}

#endif
