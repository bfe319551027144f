/* The elements of a list: a sequence of nodes, each a buffer (buffer.h) of about 4 kB of entries.

       Quicklist.nodes --> | node | node | node |      itself a buffer; a list with one node
                              |                        uses Quicklist.single instead
                              v
                           | size | element | size | size | element | size | ...

   An entry is an item (item.h) followed by a copy of its first byte, so that a node can be read
   from either end. Pushing and popping move almost nothing, and finding an element by index skips
   whole nodes by their counts.

   Invariants: no node is empty, `nodes` is NULL or has at least two nodes, and the nodes' counts
   add up to `count`. Any change invalidates all positions and iterators. elements.h is the Python
   type. */

#ifndef SENTRIO_TYPES_QUICKLIST_H
#define SENTRIO_TYPES_QUICKLIST_H

#include "base/platform.h"

#include "formats/packed.h"
#include "types/buffer.h"
#include "types/item.h"

typedef struct {
    Buffer *buffer; /* NULL only in an empty list */
    Py_ssize_t count;
} QuicklistNode;

typedef struct {
    PyObject_HEAD
    QuicklistNode single;    /* used while `nodes` is NULL */
    Buffer *nodes;           /* an array of QuicklistNode, or NULL */
    Py_ssize_t count;        /* the number of elements */
    int64_t listpack_size;   /* bytes that the elements would take as one listpack */
    Py_ssize_t allocated;    /* bytes beyond this struct, including external objects */
    Py_ssize_t reported;     /* the value of `allocated` that was last reported to Python */
    uint32_t external_count; /* elements that are stored as objects */
    char compact;            /* whether OBJECT ENCODING reports "listpack" */
} Quicklist;

typedef struct {
    size_t node;          /* the index of the node */
    size_t offset;        /* the offset of the entry in its node */
    Py_ssize_t remaining; /* the elements from this position to the end of the node */
} QuicklistPosition;

typedef struct {
    const QuicklistNode *node;
    const unsigned char *at, *end; /* within the current node; in reverse, `end` is its start */
} QuicklistIterator;

extern const PackedCodec quicklist_codec;

/* Reading. */

/* Return the array of nodes. */
static inline QuicklistNode *
quicklist_nodes(const Quicklist *self)
{
    return self->nodes == NULL ? (QuicklistNode *)&self->single
                               : (QuicklistNode *)(buffer_begin(self->nodes));
}

/* Return the number of nodes. */
static inline size_t
quicklist_node_count(const Quicklist *self)
{
    return self->nodes == NULL ? self->single.buffer != NULL
                               : buffer_size(self->nodes) / sizeof(QuicklistNode);
}

/* Return the size of the entry that starts at an address. */
static inline size_t
quicklist_entry_size(const unsigned char *entry)
{
    assert(entry[item_entry_size(entry)] == *entry);
    return item_entry_size(entry) + 1;
}

/* Return the size of the entry that ends at an address. */
static inline size_t
quicklist_previous_entry_size(const unsigned char *end)
{
    return item_entry_size(end - 1) + 1;
}

/* Return an iterator at the start of a node, or at its end if `reverse`. */
static inline QuicklistIterator
quicklist_iterate_node(const QuicklistNode *node, int reverse)
{
    assert(node->buffer != NULL && node->count > 0);
    const unsigned char *begin = buffer_begin(node->buffer), *end = buffer_end(node->buffer);
    return (QuicklistIterator){node, reverse ? end : begin, reverse ? begin : end};
}

/* Return a forward iterator whose next entry is the one at a position. */
QuicklistIterator quicklist_iterate_from(const Quicklist *self, QuicklistPosition position);

/* Return the next entry, which must exist. This may advance to the adjacent node. */
const unsigned char *quicklist_next(QuicklistIterator *iterator, int reverse);

/* Return the position of the element at an index, from 0 to `count` - 1. */
QuicklistPosition quicklist_find(const Quicklist *self, Py_ssize_t index);

/* Return whether an entry holds this item. */
int quicklist_entry_matches(const unsigned char *entry, const Item *item);

/* Adding and removing elements. */

/* Add an element at the head or the tail. On failure, return 0 with an exception set. */
int quicklist_push(Quicklist *self, const Item *item, int is_left);

/* Add an element at an offset in a node, splitting the node if it is full. On failure, return 0
   with an exception set. */
int quicklist_insert(Quicklist *self, size_t at, size_t offset, const Item *item);

/* Remove the entry at an offset in a node. */
void quicklist_delete(Quicklist *self, size_t at, size_t offset);

/* Keep only the elements from `start` to before `stop`. */
void quicklist_trim(Quicklist *self, Py_ssize_t start, Py_ssize_t stop);

/* Remove `count` elements from the head or the tail. If `update_size` is false, this is faster, but
   leaves `listpack_size` incorrect. */
void quicklist_drop(Quicklist *self, Py_ssize_t count, int is_left, int update_size);

/* Remove up to `max_count` elements that equal an item: the first matches, or the last matches if
   `reverse`. Return how many were removed. */
size_t quicklist_remove(Quicklist *self, const Item *item, size_t max_count, int reverse);

/* The Python object. */

/* tp_new: return an empty list. */
PyObject *quicklist_new(PyTypeObject *type, PyObject *args, PyObject *kwargs);

/* Implement tp_dealloc. */
void quicklist_dealloc(Quicklist *self);

/* defragment(cursor): move one node out of a sparse slab, and return the next cursor, or 0 at the
   end. See containers.pyi. */
PyObject *quicklist_defragment(Quicklist *self, PyObject *cursor);

/* Implement copy(). On failure, return NULL with an exception set. */
PyObject *quicklist_copy(Quicklist *self, PyObject *ignored);

#endif
