/* A growing byte buffer for the result of a library function.

       upvalue 1 --> userdata   | contents | free |
                                ^ data     ^ length ^ capacity

   The bytes are in a userdata, so Lua counts them as its memory, and frees them if an error unwinds
   the function. A small buffer stays in the upvalue for the next call. No function runs Lua code
   while it writes to its buffer, so calls cannot overlap. Growing needs a free stack slot, and may
   raise a Lua error. */

#ifndef SENTRIO_LUA_STRBUF_H
#define SENTRIO_LUA_STRBUF_H

#include "base/platform.h"

#include "lua/api.h"

typedef struct {
    lua_State *L;
    char *data;
    size_t length;
    size_t capacity;
} Strbuf;

/* Start an empty buffer in a function that lua_api_add_functions() has registered. */
void strbuf_open(Strbuf *buffer, lua_State *L);

/* Reallocate the buffer, so that it has space for `size` more bytes. */
void strbuf_grow(Strbuf *buffer, size_t size);

/* Append `size` uninitialized bytes, at least one, and return their address. */
static inline unsigned char *
strbuf_extend(Strbuf *buffer, size_t size)
{
    assert(size > 0 && buffer->length <= buffer->capacity);
    if (size > buffer->capacity - buffer->length)
        strbuf_grow(buffer, size);
    buffer->length += size;
    return (unsigned char *)buffer->data + buffer->length - size;
}

/* Append a copy of some bytes. */
static inline void
strbuf_add(Strbuf *buffer, const void *bytes, size_t length)
{
    if (length > 0)
        memcpy(strbuf_extend(buffer, length), bytes, length);
}

/* Append one byte. */
static inline void
strbuf_add_byte(Strbuf *buffer, char byte)
{
    *strbuf_extend(buffer, 1) = byte;
}

/* Push the contents as a string. The buffer must not be used afterwards. */
void strbuf_push(Strbuf *buffer);

#endif
