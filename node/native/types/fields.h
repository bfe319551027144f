/* Fields: the fields of a hash with their values and deadlines. structures/fields.py documents the
   methods and has the fallback.

   Each field is an entry in a table of buckets (buckets.h):

       | tag | flags | name size | value size | name | value | deadline: 8 bytes, optional |

   The first four parts are one byte each. The tag is part of the name's hash, so a lookup rarely
   compares a name that does not match. A name or a value of more than 255 bytes stays a bytes
   object, and the entry holds a pointer to it instead. An entry without flags has the same format
   as in a packed hash (packed.h). */

#ifndef SENTRIO_TYPES_FIELDS_H
#define SENTRIO_TYPES_FIELDS_H

#include "base/platform.h"

#include "formats/packed.h"

extern PyTypeObject fields_type;
extern const PackedCodec fields_codec;

#endif
