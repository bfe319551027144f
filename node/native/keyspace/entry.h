/* Entry: a key of the key table with its value, in one block of memory.

       | object header | next | hash | clock | indexes | sizes | key | value, `capacity` bytes |

   A lookup therefore costs one or two cache misses, and writes nothing but the clock, so a forked
   child keeps sharing the page. `value_size` says what the value's bytes are:

       a size below 512   a string, stored inline
       ENTRY_EXTERNAL     a pointer to a bytes object: a string that is too long for that
       ENTRY_OBJECT       a pointer to any other object, such as a collection

   In the first two cases, ENTRY_PACKED and a kind may be added: the string is then a packed
   collection (packed.h).

   Entries are Python objects, so that the key index of a database can refer to them. Functions with
   a parameter `memory` add the bytes that they allocate to `*memory`, not counting values that are
   ENTRY_OBJECT. */

#ifndef SENTRIO_KEYSPACE_ENTRY_H
#define SENTRIO_KEYSPACE_ENTRY_H

#include "base/platform.h"

#include "base/alloc.h"
#include "base/cow.h"
#include "base/slice.h"
#include "formats/packed.h"

#define ENTRY_MAX_KEY_BYTES UINT32_MAX
/* A string of up to this size is stored inline, however long its key is. */
#define ENTRY_ALWAYS_INLINE_BYTES 64
#define ENTRY_CLOCK_MASK 0xFFFFFF /* Access clocks have 24 bits, as in Redis. */

/* The bits of `value_size`. */
enum {
    ENTRY_KIND_SHIFT = 9,
    ENTRY_PACKED = 0x4000,
    ENTRY_EXTERNAL = 0x8000,
    ENTRY_OBJECT = ENTRY_EXTERNAL | 1,
};

typedef struct Entry {
    PyObject_HEAD
    struct Entry *next;     /* the next entry in the slot's chain */
    uint32_t hash_bits;     /* the low bits of the key's hash */
    uint32_t clock;         /* the access clock, for eviction */
    int32_t deadline_index; /* the index in KeyTable.expiring, or -1 */
    int32_t index_position; /* the position in the database's key index */
    uint32_t key_size;
    uint16_t capacity; /* bytes available for the value; always enough for a pointer */
    uint16_t value_size;
    unsigned char data[]; /* the key, then the value */
} Entry;

extern PyTypeObject entry_type;

/* Return the access clock for a time in Unix milliseconds. */
static inline uint32_t
entry_clock_at(int64_t now)
{
    return now / 1000 & ENTRY_CLOCK_MASK;
}

/* Return the size of an entry's block. */
static inline size_t
entry_block_size(const Entry *entry)
{
    return offsetof(Entry, data) + entry->key_size + entry->capacity;
}

/* Return the address of the value's bytes. */
static inline unsigned char *
entry_value_address(Entry *entry)
{
    return entry->data + entry->key_size;
}

/* Return whether the entry holds a pointer to its value rather than the value's bytes. This
   includes ENTRY_OBJECT. */
static inline int
entry_is_external(const Entry *entry)
{
    return entry->value_size & ENTRY_EXTERNAL;
}

/* Return whether the value is a packed collection. */
static inline int
entry_is_packed(const Entry *entry)
{
    return entry->value_size & ENTRY_PACKED;
}

/* Return a borrowed reference to a value that the entry holds as a pointer. */
static inline PyObject *
entry_object(Entry *entry)
{
    assert(entry_is_external(entry));
    return py_load_pointer(entry_value_address(entry));
}

/* Return the bytes of a value that is stored inline. */
static inline Slice
entry_inline_value(Entry *entry)
{
    assert(!entry_is_external(entry));
    size_t size = entry->value_size & ((1 << ENTRY_KIND_SHIFT) - 1);
    assert(size <= entry->capacity);
    return (Slice){entry_value_address(entry), size};
}

/* Return the kind of a packed collection, such as PACKED_HASH. */
static inline int
entry_packed_kind(const Entry *entry)
{
    assert(entry_is_packed(entry));
    return (entry->value_size & (ENTRY_PACKED - 1)) >> ENTRY_KIND_SHIFT;
}

/* Mark the string that has just been stored in an entry as a packed collection (packed.h). */
static inline void
entry_mark_packed(Entry *entry, int kind)
{
    assert(!entry_is_packed(entry) && entry->value_size != ENTRY_OBJECT);
    assert(kind >= 0 && kind < PACKED_KINDS);
    entry->value_size |= ENTRY_PACKED | kind << ENTRY_KIND_SHIFT;
}

/* Return the size of the largest packed collection that fits into an entry with a key of this
   size. */
static inline size_t
entry_max_packed_size(size_t key_size)
{
    size_t header_size = offsetof(Entry, data) + key_size;
    return header_size < ALLOC_MAX_SMALL_BYTES ? ALLOC_MAX_SMALL_BYTES - header_size : 0;
}

/* Return whether a value is a string that should be stored in the entry itself, after a key of
   `key_size` bytes. */
int entry_should_inline(size_t key_size, PyObject *value);

/* Return the key as a new bytes object. On failure, return NULL with an exception set. */
PyObject *entry_load_key(Entry *entry);

/* Return a new reference to the value, or to the bytes of a packed value. On failure, return NULL
   with an exception set. */
PyObject *entry_load_value(Entry *entry);

/* Store a value in an entry that currently has no value. */
void entry_store_value(Entry *entry, PyObject *value, Py_ssize_t *memory);

/* Remove the value from an entry. Return a new reference to the value if it was ENTRY_OBJECT, or
   else to None. */
PyObject *entry_remove_value(Entry *entry, Py_ssize_t *memory);

/* Create an entry. The caller must set its clock and its hash. On failure, return NULL with an
   exception set. */
Entry *entry_new(Slice key, PyObject *value, Py_ssize_t *memory);

/* Like entry_new(), but the value is a slice of bytes instead of a Python object. */
Entry *entry_new_string(Slice key, Slice value, Py_ssize_t *memory);

/* Release an entry that is not in the table. Return what entry_remove_value() returns. */
PyObject *entry_discard(Entry *entry, Py_ssize_t *memory);

#endif
