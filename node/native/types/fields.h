/* Fields: the fields of a hash with their values and deadlines. structures/fields.py documents the
   methods and has the fallback.

   Each field is an entry in a table of buckets (buckets.h):

       | name size | value size | name | value | deadline: 8 bytes, optional |

   The sizes are one byte each, and the top bit of the first says whether there is a deadline. A
   name of more than 126 bytes, or a value of more than 254, stays a bytes object. The entry then
   holds a pointer to it, and gives its size as one more than that limit. An entry with neither a
   pointer nor a deadline has the same format as in a packed hash (packed.h). */

#ifndef SENTRIO_TYPES_FIELDS_H
#define SENTRIO_TYPES_FIELDS_H

#include "base/platform.h"

#include "formats/packed.h"

extern PyTypeObject fields_type;
extern const PackedCodec fields_codec;

#endif
