/* Converts between packed values (packed.h) and their form in RDB files.

       hash, sorted set   a string that holds a listpack of pairs
       list               | 1 (the number of nodes) | 2 (a listpack node) | such a string |
       set                | count | strings |, or a string that holds a listpack or an intset
       intset             | bytes per integer: 4 | count: 4 | integers in ascending order |

   The reader refuses a collection that is damaged or would not be packed. rdb/reader.py then
   creates an object, or reports what is wrong. So every check here must be at least as strict as
   the checks in Python. */

#ifndef SENTRIO_FORMATS_RDB_PACKED_H
#define SENTRIO_FORMATS_RDB_PACKED_H

#include "base/platform.h"

#include "formats/packed_builder.h"

/* The configured limits of the compact encodings, named after their directives. */
typedef struct {
    Py_ssize_t hash_max_listpack_entries, hash_max_listpack_value, list_max_listpack_size,
        set_max_intset_entries, set_max_listpack_entries, set_max_listpack_value,
        zset_max_listpack_entries, zset_max_listpack_value;
} RdbPackedLimits;

/* Return the RDB type that is used to write a packed value. */
int rdb_packed_type(int kind, Slice packed);

/* Write a packed value, and return the end of the output. */
unsigned char *rdb_packed_write(unsigned char *to, int kind, Slice packed, int may_compress);

/* Read a collection of the given RDB type into a builder. Return the end of what was read, or NULL,
   without an exception, if the collection is damaged or cannot be packed. */
const unsigned char *rdb_packed_read(PackedBuilder *builder, int type, const unsigned char *at,
                                     const unsigned char *end, const RdbPackedLimits *limits);

#endif
