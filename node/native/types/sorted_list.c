#include "types/sorted_list.h"

#include "base/alloc.h"
#include "base/slice.h"

#define SORTED_LIST_MIN_NODE_LIMIT 128 /* the initial `max_node_entries` */
/* When the number of nodes exceeds this many times `max_node_entries`, that limit doubles. */
#define SORTED_LIST_NODES_PER_ENTRY 32

#ifndef NDEBUG
/* Return whether the entry counts and the array `last` agree with the nodes. This visits every
   node. */
static int
sorted_list_is_consistent(const SortedList *self)
{
    Py_ssize_t count = 0;
    for (Py_ssize_t i = 0; i < self->size; i++) {
        const SortedListNode *node = &self->nodes[i];
        if (node->count == 0 || node->count > node->capacity
            || self->last[i].member != node->entries[node->count - 1].member
            || (i > 0 && self->last[i - 1].score > node->entries[0].score))
            return 0;
        count += node->count;
    }
    return count == self->count;
}
#endif

/* Searching. */

/* Return whether an entry precedes a score and a member. NULL is larger than any member. */
static inline int
sorted_list_precedes(const SortedListEntry *entry, double score, const void *member, size_t size)
{
    if (entry->score != score)
        return entry->score < score;
    return member == NULL || slice_compare(slice_of(entry->member), (Slice){member, size}) < 0;
}

SortedListPosition
sorted_list_lower_bound(const SortedList *self, double score, const char *member, size_t size)
{
    Py_ssize_t low = 0, high = self->size;
    while (low < high) {
        Py_ssize_t middle = (low + high) / 2;
        if (sorted_list_precedes(&self->last[middle], score, member, size))
            low = middle + 1;
        else
            high = middle;
    }
    if (low == self->size)
        return low ? (SortedListPosition){low - 1, self->nodes[low - 1].count}
                   : (SortedListPosition){0, 0};
    const SortedListEntry *entries = self->nodes[low].entries;
    Py_ssize_t first = 0, end = self->nodes[low].count - 1;
    while (first < end) {
        Py_ssize_t middle = (first + end) / 2;
        if (sorted_list_precedes(&entries[middle], score, member, size))
            first = middle + 1;
        else
            end = middle;
    }
    return (SortedListPosition){low, first};
}

SortedListPosition
sorted_list_search(const SortedList *self, double score, PyObject *member)
{
    return sorted_list_lower_bound(self, score, PyBytes_AS_STRING(member),
                                   PyBytes_GET_SIZE(member));
}

/* Return the entry at a position if it has this score and member, or else NULL with KeyError
   set. */
static SortedListEntry *
sorted_list_require(const SortedList *self, SortedListPosition position, double score,
                    PyObject *member)
{
    if (position.node < self->size && position.index < self->nodes[position.node].count) {
        SortedListEntry *entry = &self->nodes[position.node].entries[position.index];
        if (entry->score == score && slice_equal(slice_of(entry->member), slice_of(member)))
            return entry;
    }
    PyErr_SetObject(PyExc_KeyError, member);
    return NULL;
}

/* Ranks. */

/* Recompute the outdated items of `groups`. Each item is the number of entries in a group of
   SORTED_LIST_GROUP_NODES nodes. */
static void
sorted_list_update_groups(SortedList *self)
{
    Py_ssize_t groups = (self->size + SORTED_LIST_GROUP_NODES - 1) / SORTED_LIST_GROUP_NODES;
    for (; self->valid_groups < groups; self->valid_groups++) {
        Py_ssize_t node = self->valid_groups * SORTED_LIST_GROUP_NODES,
                   end = Py_MIN(node + SORTED_LIST_GROUP_NODES, self->size), total = 0;
        for (; node < end; node++)
            total += self->nodes[node].count;
        self->groups[self->valid_groups] = total;
    }
}

Py_ssize_t
sorted_list_rank(SortedList *self, SortedListPosition position)
{
    assert(position.node < self->size || (position.node == 0 && position.index == 0));
    sorted_list_update_groups(self);
    Py_ssize_t rank = position.index, group = position.node / SORTED_LIST_GROUP_NODES;
    for (Py_ssize_t node = group * SORTED_LIST_GROUP_NODES; node < position.node; node++)
        rank += self->nodes[node].count;
    while (group--)
        rank += self->groups[group];
    return rank;
}

/* Return the position of the entry with a rank. */
static SortedListPosition
sorted_list_position(SortedList *self, Py_ssize_t rank)
{
    assert(rank >= 0 && rank < self->count);
    sorted_list_update_groups(self);
    Py_ssize_t group = 0, node;
    while (rank >= self->groups[group])
        rank -= self->groups[group++];
    for (node = group * SORTED_LIST_GROUP_NODES; rank >= self->nodes[node].count; node++)
        rank -= self->nodes[node].count;
    return (SortedListPosition){node, rank};
}

FORCE_INLINE SortedListIterator
sorted_list_iterate(SortedList *self, Py_ssize_t rank)
{
    SortedListPosition position = sorted_list_position(self, rank);
    const SortedListNode *node = &self->nodes[position.node];
    return (SortedListIterator){node, node->entries + position.index, node->entries + node->count};
}

/* Update the totals after a node has gained or lost entries. */
static void
sorted_list_adjust_counts(SortedList *self, Py_ssize_t node, Py_ssize_t change)
{
    self->count += change;
    if (node / SORTED_LIST_GROUP_NODES < self->valid_groups)
        self->groups[node / SORTED_LIST_GROUP_NODES] += change;
}

/* Nodes. */

/* Set the capacity of a node. Shrinking never fails. On failure, return 0 with an exception set. */
static int
sorted_list_resize_node(SortedList *self, SortedListNode *node, size_t capacity)
{
    assert(capacity > 0 && capacity >= node->count);
    SortedListEntry *entries = PyMem_Realloc(node->entries, capacity * sizeof *entries);
    if (entries == NULL) {
        if (capacity <= node->capacity)
            return 1;
        PyErr_NoMemory();
        return 0;
    }
    self->overhead += alloc_size(capacity * sizeof *entries);
    if (node->capacity)
        self->overhead -= alloc_size(node->capacity * sizeof *entries);
    node->entries = entries;
    node->capacity = capacity;
    return 1;
}

/* Insert an empty node, which the caller must fill. On failure, return 0 with an exception set. */
static int
sorted_list_insert_node(SortedList *self, Py_ssize_t at, size_t node_capacity)
{
    assert(at >= 0 && at <= self->size);
    if (self->size == self->capacity) {
        Py_ssize_t capacity = self->size + self->size / 8 + 8;
        SortedListNode *nodes = PyMem_Realloc(self->nodes, capacity * sizeof *nodes);
        if (nodes != NULL)
            self->nodes = nodes;
        SortedListEntry *last = PyMem_Realloc(self->last, capacity * sizeof *last);
        if (last != NULL)
            self->last = last;
        Py_ssize_t *groups =
            PyMem_Realloc(self->groups, (capacity / SORTED_LIST_GROUP_NODES + 1) * sizeof *groups);
        if (groups != NULL)
            self->groups = groups;
        if (nodes == NULL || last == NULL || groups == NULL) {
            PyErr_NoMemory();
            return 0;
        }
        self->overhead += (capacity - self->capacity) * (sizeof *nodes + sizeof *last);
        self->capacity = capacity;
    }
    SortedListNode node = {NULL, 0, 0};
    if (!sorted_list_resize_node(self, &node, node_capacity))
        return 0;
    memmove(self->nodes + at + 1, self->nodes + at, (self->size - at) * sizeof(SortedListNode));
    memmove(self->last + at + 1, self->last + at, (self->size - at) * sizeof(SortedListEntry));
    self->nodes[at] = node;
    self->size++;
    self->valid_groups = Py_MIN(self->valid_groups, at / SORTED_LIST_GROUP_NODES);
    return 1;
}

/* Free the nodes from `start` to before `stop`. Their entries have been moved or released. */
static void
sorted_list_free_nodes(SortedList *self, Py_ssize_t start, Py_ssize_t stop)
{
    assert(start <= stop && stop <= self->size);
    if (start == stop)
        return;
    for (Py_ssize_t at = start; at < stop; at++) {
        self->overhead -= alloc_size(self->nodes[at].capacity * sizeof(SortedListEntry));
        PyMem_Free(self->nodes[at].entries);
    }
    memmove(self->nodes + start, self->nodes + stop, (self->size - stop) * sizeof(SortedListNode));
    memmove(self->last + start, self->last + stop, (self->size - stop) * sizeof(SortedListEntry));
    self->size -= stop - start;
    self->valid_groups = Py_MIN(self->valid_groups, start / SORTED_LIST_GROUP_NODES);
}

static void
sorted_list_update_last(SortedList *self, Py_ssize_t at)
{
    assert(self->nodes[at].count > 0);
    self->last[at] = self->nodes[at].entries[self->nodes[at].count - 1];
}

/* Move the upper half of a node into a new one. If there are too many nodes already, double the
   size limit of nodes instead. If out of memory, the node just stays large. */
static void
sorted_list_split_node(SortedList *self, Py_ssize_t at)
{
    if (self->size > self->max_node_entries * SORTED_LIST_NODES_PER_ENTRY) {
        self->max_node_entries *= 2;
        return;
    }
    uint32_t count = self->nodes[at].count / 2, left = self->nodes[at].count - count;
    if (!sorted_list_insert_node(self, at + 1, count + count / 8)) {
        PyErr_Clear();
        return;
    }
    SortedListNode *lower = &self->nodes[at], *upper = lower + 1;
    memcpy(upper->entries, lower->entries + left, count * sizeof(SortedListEntry));
    upper->count = count;
    lower->count = left;
    sorted_list_resize_node(self, lower, left + left / 8);
    sorted_list_update_last(self, at);
    sorted_list_update_last(self, at + 1);
    self->valid_groups = Py_MIN(self->valid_groups, at / SORTED_LIST_GROUP_NODES);
}

/* Merge a node with the next one, if the result is at most half full. */
static void
sorted_list_merge_node(SortedList *self, Py_ssize_t at)
{
    if (at < 0 || at + 1 >= self->size)
        return;
    SortedListNode *lower = &self->nodes[at], *upper = lower + 1;
    uint32_t count = lower->count + upper->count;
    if (count > self->max_node_entries / 2)
        return;
    if (count > lower->capacity && !sorted_list_resize_node(self, lower, count + count / 4)) {
        PyErr_Clear();
        return;
    }
    memcpy(lower->entries + lower->count, upper->entries, upper->count * sizeof(SortedListEntry));
    lower->count = count;
    self->last[at] = self->last[at + 1];
    sorted_list_free_nodes(self, at + 1, at + 2);
    self->valid_groups = Py_MIN(self->valid_groups, at / SORTED_LIST_GROUP_NODES);
}

/* Shrink, merge or remove a node that has lost entries. */
static void
sorted_list_compact_node(SortedList *self, Py_ssize_t at)
{
    SortedListNode *node = &self->nodes[at];
    if (!node->count) {
        sorted_list_free_nodes(self, at, at + 1);
        return;
    }
    if (node->count < node->capacity / 2)
        sorted_list_resize_node(self, node, node->count + node->count / 8 + 4);
    if (node->count < self->max_node_entries / 8) {
        sorted_list_merge_node(self, at);
        sorted_list_merge_node(self, at - 1);
    }
}

/* Adding, updating and removing members. */

/* Insert an entry at a position, without touching reference counts. On failure, return 0 with an
   exception set. */
static int
sorted_list_insert_at(SortedList *self, SortedListPosition position, double score, PyObject *member)
{
    assert(!isnan(score));
    if (!self->size && !sorted_list_insert_node(self, 0, 8))
        return 0;
    SortedListNode *node = &self->nodes[position.node];
    if (node->count == node->capacity
        && !sorted_list_resize_node(self, node, node->capacity + node->capacity / 8 + 4))
        return 0;
    assert(position.index <= node->count);
    SortedListEntry *slot = node->entries + position.index;
    memmove(slot + 1, slot, (node->count - position.index) * sizeof(SortedListEntry));
    *slot = (SortedListEntry){score, member};
    node->count++;
    sorted_list_update_last(self, position.node);
    sorted_list_adjust_counts(self, position.node, 1);
    if (node->count > self->max_node_entries)
        sorted_list_split_node(self, position.node);
    return 1;
}

/* Remove `count` entries at a position, without touching reference counts. The node may become
   empty. */
static void
sorted_list_remove_at(SortedList *self, SortedListPosition position, Py_ssize_t count)
{
    assert(position.index + count <= self->nodes[position.node].count);
    SortedListNode *node = &self->nodes[position.node];
    SortedListEntry *slot = node->entries + position.index;
    memmove(slot, slot + count, (node->count - position.index - count) * sizeof(SortedListEntry));
    node->count -= count;
    sorted_list_adjust_counts(self, position.node, -count);
    if (node->count)
        sorted_list_update_last(self, position.node);
}

/* Release the members of `count` entries. */
static void
sorted_list_release(SortedList *self, SortedListEntry *entries, Py_ssize_t count)
{
    while (count--) {
        self->member_bytes -= alloc_bytes_size(entries->member);
        Py_DECREF(entries++->member);
    }
}

int
sorted_list_insert(SortedList *self, double score, PyObject *member)
{
    if (!sorted_list_insert_at(self, sorted_list_search(self, score, member), score, member))
        return 0;
    Py_INCREF(member);
    self->member_bytes += alloc_bytes_size(member);
    return 1;
}

int
sorted_list_update(SortedList *self, double old, double score, PyObject *member)
{
    SortedListPosition from = sorted_list_search(self, old, member);
    SortedListEntry *entry = sorted_list_require(self, from, old, member);
    if (entry == NULL)
        return 0;
    SortedListEntry moved = {score, entry->member}; /* The ScoreMap shares this object. */
    SortedListPosition to = sorted_list_search(self, score, member);
    if (from.node == to.node) {
        SortedListEntry *entries = self->nodes[to.node].entries;
        if (to.index > from.index) {
            to.index--;
            memmove(entry, entry + 1, (to.index - from.index) * sizeof *entry);
        } else {
            memmove(entries + to.index + 1, entries + to.index,
                    (from.index - to.index) * sizeof *entry);
        }
        entries[to.index] = moved;
        sorted_list_update_last(self, to.node);
        return 1;
    }
    Py_ssize_t size = self->size;
    if (!sorted_list_insert_at(self, to, moved.score, moved.member))
        return 0;
    if (from.node > to.node)
        from.node += self->size - size;
    sorted_list_remove_at(self, from, 1);
    sorted_list_compact_node(self, from.node);
    return 1;
}

int
sorted_list_remove(SortedList *self, double score, PyObject *member)
{
    SortedListPosition position = sorted_list_search(self, score, member);
    SortedListEntry *entry = sorted_list_require(self, position, score, member);
    if (entry == NULL)
        return 0;
    sorted_list_release(self, entry, 1);
    sorted_list_remove_at(self, position, 1);
    sorted_list_compact_node(self, position.node);
    return 1;
}

void
sorted_list_remove_range(SortedList *self, Py_ssize_t start, Py_ssize_t stop)
{
    assert(start >= 0 && start < stop && stop <= self->count);
    SortedListPosition position = sorted_list_position(self, start);
    Py_ssize_t left = stop - start, node = position.node, end;
    if (position.index) {
        Py_ssize_t count = Py_MIN(left, self->nodes[node].count - position.index);
        sorted_list_release(self, self->nodes[node].entries + position.index, count);
        sorted_list_remove_at(self, position, count);
        left -= count;
        node++;
    }
    for (end = node; left && left >= self->nodes[end].count; end++) {
        Py_ssize_t count = self->nodes[end].count;
        sorted_list_release(self, self->nodes[end].entries, count);
        sorted_list_adjust_counts(self, end, -count);
        left -= count;
    }
    if (left) {
        sorted_list_release(self, self->nodes[end].entries, left);
        sorted_list_remove_at(self, (SortedListPosition){end, 0}, left);
    }
    sorted_list_free_nodes(self, node, end);
    if (node < self->size)
        sorted_list_compact_node(self, node);
    if (node && node <= self->size)
        sorted_list_compact_node(self, node - 1);
    assert(sorted_list_is_consistent(self));
}

/* Append sorted entries in new nodes, which are left a quarter empty. On failure, return 0 with an
   exception set. */
static int
sorted_list_append(SortedList *self, const SortedListEntry *entries, Py_ssize_t count)
{
    Py_ssize_t max_count = self->max_node_entries * 3 / 4;
    while (count) {
        Py_ssize_t node_count = (count + max_count - 1) / max_count,
                   batch = (count + node_count - 1) / node_count;
        Py_ssize_t at = self->size;
        if (!sorted_list_insert_node(self, at, batch))
            return 0;
        memcpy(self->nodes[at].entries, entries, batch * sizeof *entries);
        self->nodes[at].count = batch;
        self->count += batch;
        sorted_list_update_last(self, at);
        for (Py_ssize_t i = 0; i < batch; i++) {
            Py_INCREF(entries[i].member);
            self->member_bytes += alloc_bytes_size(entries[i].member);
        }
        entries += batch;
        count -= batch;
    }
    return 1;
}

/* Compare two entries with distinct members, for qsort(). */
static int
sorted_list_compare(const void *a, const void *b)
{
    const SortedListEntry *second = b;
    Slice member = slice_of(second->member);
    return sorted_list_precedes(a, second->score, member.data, member.size) ? -1 : 1;
}

int
sorted_list_fill(SortedList *self, SortedListEntry *entries, Py_ssize_t count)
{
    assert(self->count == 0);
    Py_ssize_t sorted = 1;
    while (sorted < count && sorted_list_compare(&entries[sorted - 1], &entries[sorted]) < 0)
        sorted++;
    if (sorted < count)
        qsort(entries, count, sizeof *entries, sorted_list_compare);
    while (count / self->max_node_entries > self->max_node_entries * SORTED_LIST_NODES_PER_ENTRY)
        self->max_node_entries *= 2;
    int ok = sorted_list_append(self, entries, count);
    assert(sorted_list_is_consistent(self));
    return ok;
}

/* The Python object. */

PyObject *
sorted_list_new(PyTypeObject *type, PyObject *Py_UNUSED(args), PyObject *Py_UNUSED(kwargs))
{
    SortedList *self = (SortedList *)type->tp_alloc(type, 0);
    if (self != NULL)
        self->max_node_entries = SORTED_LIST_MIN_NODE_LIMIT;
    return (PyObject *)self;
}

void
sorted_list_dealloc(SortedList *self)
{
    for (Py_ssize_t at = 0; at < self->size; at++)
        sorted_list_release(self, self->nodes[at].entries, self->nodes[at].count);
    assert(self->member_bytes == 0);
    sorted_list_free_nodes(self, 0, self->size);
    PyMem_Free(self->nodes);
    PyMem_Free(self->last);
    PyMem_Free(self->groups);
    Py_TYPE(self)->tp_free((PyObject *)self);
}

PyObject *
sorted_list_copy(SortedList *self, PyObject *Py_UNUSED(ignored))
{
    SortedList *other = (SortedList *)sorted_list_new(Py_TYPE(self), NULL, NULL);
    if (other == NULL)
        return NULL;
    other->max_node_entries = self->max_node_entries;
    for (Py_ssize_t at = 0; at < self->size; at++) {
        if (!sorted_list_append(other, self->nodes[at].entries, self->nodes[at].count)) {
            Py_DECREF(other);
            return NULL;
        }
    }
    return (PyObject *)other;
}
