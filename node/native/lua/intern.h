/* Creates Lua strings in constant time, however many similar ones exist.

   Lua stores each string once, and finds it in a chained hash table. Lua 5.1 hashes at most 31
   bytes of a string. So long strings that differ only in the other bytes share a bucket, and each
   new string is compared with all of them. Lua's code is part of lupa, and cannot be changed here.
   Instead, an index finds the strings of crowded buckets by a hash of all their bytes:

       bucket --> new --> new --> indexed --> indexed --> indexed
                                     ^           ^           ^
       index      | | | | | | | | | | | | | | | | | | | | | | | |    linear probing

   Lua adds strings at the front of a chain, so the indexed strings always form its tail. During one
   call of lua_pushlstring(), the bucket is redirected: it points directly to the wanted string, or
   is empty if that string does not exist. Lua's structures are unchanged at all other times.

   Lua's own operations, such as concatenation, still search the whole chain. */

#ifndef SENTRIO_LUA_INTERN_H
#define SENTRIO_LUA_INTERN_H

#include "base/platform.h"

#include "lua/api.h"

/* Strings shorter than this need no index, because Lua hashes all of their bytes. */
#define INTERN_MIN_BYTES 32

typedef struct InternString InternString;
typedef struct InternGlobals InternGlobals;

typedef struct {
    InternString *string; /* NULL in a free slot */
    size_t hash;
} InternSlot;

typedef struct {
    InternGlobals *globals; /* NULL if Lua's structures have an unexpected layout */
    Py_ssize_t *used;       /* the memory counter to which the size of `slots` is added */
    InternSlot *slots;
    size_t capacity; /* 0, or a power of two that is at least twice `count` */
    size_t count;
    /* The bucket of Lua's string table that intern_push() has temporarily overwritten, or NULL.
       `first` and `threshold` save the bucket's first string and the garbage collector's threshold
       for intern_restore(). */
    InternString **bucket;
    InternString *first;
    size_t threshold;
} InternIndex;

/* Start an empty index for a Lua state, and restart the state's garbage collector. If the state is
   not laid out as in Lua 5.1.5, the index stays unused. From now on, the state's allocator must
   call intern_note_allocation(). */
void intern_open(InternIndex *index, lua_State *L, Py_ssize_t *used);

/* Empty the index, and free its memory. */
void intern_clear(InternIndex *index);

/* Push a string like lua_pushlstring(), with the same errors. `L` is any thread of the index's
   state. */
void intern_push(InternIndex *index, lua_State *L, const char *text, size_t length);

/* Update the index for a call of the state's allocator, before the call takes effect. This does not
   need the GIL. */
void intern_note_allocation(InternIndex *index, void *block, size_t old, size_t new);

#endif
