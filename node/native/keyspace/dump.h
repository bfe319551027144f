/* The methods of KeyTable that serialize keys. key_table.pyi documents them.

       RDB record   | deadline, optional | idle time, optional | type | key | value |
       AOF          SET, HMSET, SADD, ZADD or RPUSH, and then PEXPIREAT if there is a deadline

   They handle keys whose values are inline, and return the others for rdb/writer.py or
   persistence/key_writer.py to write. Reading an inline value writes nothing to memory, so a forked
   child keeps sharing all of it. */

#ifndef SENTRIO_KEYSPACE_DUMP_H
#define SENTRIO_KEYSPACE_DUMP_H

#include "base/platform.h"

#include "keyspace/table.h"

/* records(slot, max_others, clock, compress) */
PyObject *dump_records(KeyTable *self, PyObject *args);

/* requests(slot, max_others) */
PyObject *dump_commands(KeyTable *self, PyObject *args);

#endif
