/* Creates Lua strings in constant time, however many similar ones exist.

   Lua stores each string once, and finds it in a chained hash table. Lua 5.1 hashes at most 31
   bytes of a string. So long strings that differ only in the other bytes share a bucket, and each
   new one is compared with all of them. Lua's code is lupa's, and cannot be changed here. Instead,
   an index finds the strings of crowded buckets by a hash of all their bytes:

       bucket --> new --> new --> indexed --> indexed --> indexed
                                     ^           ^           ^
       index      | | | | | | | | | | | | | | | | | | | | | | | |    linear probing

   Lua adds strings at the front, so the indexed ones are always the rest of a chain. For one call
   of lua_pushlstring(), the bucket points directly to the wanted string, or to nothing if there is
   none. Lua's structures are unchanged at all other times.

   Lua's own operations, such as concatenation, still search the whole chain. */

#ifndef SENTRIO_LUA_INTERN_H
#define SENTRIO_LUA_INTERN_H

#include "base/platform.h"

#include "lua/api.h"

/* Lua hashes all bytes of shorter strings. */
#define INTERN_MIN_BYTES 32

typedef struct InternString InternString;
typedef struct InternGlobals InternGlobals;

typedef struct {
    InternString *string; /* NULL in a free slot */
    size_t hash;
} InternSlot;

typedef struct {
    InternGlobals *globals; /* NULL if Lua's structures are not the expected ones */
    Py_ssize_t *used;       /* a count of bytes that includes the slots */
    InternSlot *slots;
    size_t capacity; /* 0, or a power of two that is at least twice `count` */
    size_t count;
    /* The bucket that is redirected, or NULL, and what must be restored. */
    InternString **bucket;
    InternString *first;
    size_t threshold;
} InternIndex;

/* Start an empty index for a state. If that is not laid out like Lua 5.1.5, the index stays unused.
   From now on, the state's allocator must call intern_note_allocation(). Restarts the collector. */
void intern_open(InternIndex *index, lua_State *L, Py_ssize_t *used);

/* Empty the index, and free its memory. */
void intern_clear(InternIndex *index);

/* Do what lua_pushlstring() does, including its errors. `L` is any thread of the index's state. */
void intern_push(InternIndex *index, lua_State *L, const char *text, size_t length);

/* Process a call of the state's allocator, before it takes effect. Needs no GIL. */
void intern_note_allocation(InternIndex *index, void *block, size_t old, size_t new);

#endif
