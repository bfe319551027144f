/* A member of a set or an element of a list, and how it is stored.

       up to 254 bytes   | size | bytes |
       longer            | ITEM_EXTERNAL | pointer to a bytes object |

   The container owns a reference to each external object. Entries are not aligned. */

#ifndef SENTRIO_TYPES_ITEM_H
#define SENTRIO_TYPES_ITEM_H

#include "base/platform.h"

#include "base/cow.h"
#include "base/slice.h"

/* The size byte that marks an external item, which is stored as a pointer to a bytes object. Items
   of at least this many bytes are external. */
#define ITEM_EXTERNAL 255

/* A string that is being looked up or added. It owns nothing. */
typedef struct {
    const unsigned char *data;
    size_t size;
    PyObject *object; /* the owner of `data`; may be NULL unless the item is external */
    Py_hash_t hash;   /* -1 until item_hash() has computed it */
} Item;

/* Return the size of an entry, the stored form of an item. */
static inline size_t
item_entry_size(const unsigned char *entry)
{
    return 1 + (UNLIKELY(*entry == ITEM_EXTERNAL) ? sizeof(PyObject *) : *entry);
}

/* Return the size of the entry that an item needs. */
static inline size_t
item_encoded_size(const Item *item)
{
    return 1 + (item->size < ITEM_EXTERNAL ? item->size : sizeof item->object);
}

/* Return the item for a bytes object. */
static inline Item
item_from_bytes(PyObject *bytes)
{
    return (Item){py_bytes_data(bytes), PyBytes_GET_SIZE(bytes), bytes, -1};
}

/* Return the item that an entry holds. */
static inline Item
item_from_entry(const unsigned char *entry)
{
    if (*entry == ITEM_EXTERNAL)
        return item_from_bytes(py_load_pointer(entry + 1));
    return (Item){entry + 1, *entry, NULL, -1};
}

/* Return a new reference to the string in an entry. On failure, return NULL with an exception
   set. */
PyObject *item_entry_to_bytes(const unsigned char *entry);

/* Return the hash of an item, and cache it in the item. */
Py_hash_t item_hash(Item *item);

/* Return whether an entry holds this item. */
int item_matches(const unsigned char *entry, const Item *item);

/* Write an entry, and return its end. If the item is stored as a pointer, take a reference to its
   object, and add the object's size to `*allocated`. */
unsigned char *item_write(unsigned char *to, const Item *item, Py_ssize_t *allocated);

#endif
