"""The databases: keys, values, expiry, watched keys, memory accounting and keyspace events.

Data are packed into blocks of bytes rather than stored as Python objects. That saves memory and
cache misses.

Keys
====

A database is a chained hash table (`node/native/keyspace/table.h`). It resizes by linear hashing,
so no insertion waits for a rehash. One block holds a key, its access time and a short value. The
block's header takes 23 bytes, and its place in the table 8.

A key pays for anything else only if it uses it. A deadline takes 20 bytes in a dense array, which
active expiry and eviction scan without visiting other keys. On a cluster node, each hash slot has a
list of its keys (`slot_lists.h`). That holds 4 bytes of each key's hash, which is enough to find
the key in the table.

A SCAN cursor is a position in bit-reversed hash order, which survives resizing. A router's SCAN
uses an order that is the same on all nodes (`cluster/member/scan_order.py`).

Values
======

A collection's layout depends on its size, and on whether it was used recently. OBJECT ENCODING
reports the encoding that Redis would use, which is tracked separately.

Type        Layout                                                      Details
----------  ----------------------------------------------------------  ----------------------------
Hash        Blocks of fields, values and expiry times                   `fields.h`

Set         Blocks of members, which set operations compare without     `set.h`
            unpacking

Sorted set  One ordered block up to 512 members, then a map and a       `score_array.h`,
            sorted list that share the members                          `score_map.h`,
                                                                        `sorted_list.h`

List        Blocks of up to 4 kB, with room at both ends                `quicklist.h`

Stream      The same blocks as in Redis, so both trim the same entries  `node/types/stream/`

Small collections
=================

Among small hashes, sets, sorted sets and lists, only the 1,024 most recently used of each type are
objects. The others are packed into their key's entry (`node/native/keyspace/packing.h`). A read
gets a copy in a spare object, and a write unpacks the value into the least recently used one. A set
or a list of integers is packed as varints (`node/native/formats/packed.h`). A short string that was
changed in place is packed in the same way, and is a bytearray only while it is among the 1,024 most
recent.

Up to 1,024 integers that do not fit into the entry are packed into a block beside it, and even a
read unpacks them. A set is then a sorted array, in which single members are found, added and
removed directly (`node/native/types/intset.h`). A list must be converted, which takes time in
proportion to its length. A list of more than 1,024 integers holds them as text, and takes more
memory than on Valkey. Of the values that were this long when they were stored or unpacked, only the
last 64 of each type stay objects, so that a restart or reads add little memory.

Compressed strings
==================

`Database.put` compresses a string (`node/structures/compressed_string.py`), and `find` and
`find_for_write` expand it, so a command needs no code for that. The other lookups return a
`CompressedString`, which is one of the string type's classes. A command that needs only a length or
a range uses `view_string` and `open_range` (`node/types/string/value.py`). The key table stores
just the compressed bytes, within the entry if they fit.

Accounting and eviction
=======================

Every change updates a running total, which is reported as `used_memory` and checked against
`maxmemory`. Eviction sweeps the key table, and takes the best 16 of every 80 keys
(`node/services/memory/candidates.py`).

The allocator
=============

Neither Python's allocator nor the C library's can tell which blocks keep a page in use. A node
therefore has its own slab allocator for blocks of up to 4 MB (`node/native/memory/slabs.h`), which
returns free pages to the system. `PYTHONMALLOC=malloc` turns it off. Python's objects take
multiples of 16 bytes, and the blocks of keys multiples of 8.

The fork for a slow read blocks clients while it copies the page table, so memory beyond the first
32 MB uses huge pages where Linux provides them. A write to a shared page still copies only 4 kB.

Defragmentation
===============

When slabs have too many free blocks, a task walks the data in half-millisecond slices, and
reallocates the blocks of sparse slabs (`node/services/memory/defragmentation.py`). It moves a
Python object only if that has a single reference, so nothing that a command holds becomes invalid.
It pauses during snapshots and scripts. It never moves:

- The state of clients, scripts and client-side caching.
- Long plain strings that several keys share, as after COPY. `used_memory` counts them once per key.
- A stream's groups, consumers or producers, if it has more than 10,000.
- Values of a custom type without `make_samples`.

A search index is rebuilt in the background instead, once it has shrunk to a third of its peak, and
by at least 1 MB. Queries and cursors do not notice that. Up to then, it uses the freed memory for
new documents.
"""
