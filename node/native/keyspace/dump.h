/* The methods of KeyTable that serialize keys. key_table.pyi documents them.

       RDB record   | deadline, optional | idle time, optional | type | key | value |
       AOF          SET, HMSET, SADD, ZADD or RPUSH, and then PEXPIREAT if there is a deadline

   These methods serialize the keys whose values are inline (stored in the entry, see entry.h), and
   return the other keys for rdb/writer.py or persistence/key_writer.py to write. Reading an inline
   value writes nothing to memory, so a forked child keeps sharing all of it. */

#ifndef SENTRIO_KEYSPACE_DUMP_H
#define SENTRIO_KEYSPACE_DUMP_H

#include "base/platform.h"

#include "keyspace/table.h"

/* KeyTable.records(slot, max_count, clock, compress): serialize keys as RDB records. */
PyObject *dump_records(KeyTable *self, PyObject *args);

/* KeyTable.requests(slot, max_count): serialize keys as the commands that recreate them. */
PyObject *dump_commands(KeyTable *self, PyObject *args);

#endif
