/* The methods of KeyTable that serialize keys. key_table.pyi documents them.

       RDB record   | deadline, optional | idle time, optional | type | key | value |
       AOF          SET, HMSET, SADD, ZADD or RPUSH, and then PEXPIREAT if there is a deadline

   These methods serialize the keys whose values are inline (stored in the entry, see entry.h), and
   return the other keys for snapshot/encoders.py to write. */

#ifndef SENTRIO_KEYSPACE_DUMP_H
#define SENTRIO_KEYSPACE_DUMP_H

#include "base/platform.h"

#include "keyspace/table.h"

/* KeyTable.take_rows(span): return all keys for the caller to write. */
PyObject *dump_rows(KeyTable *self, PyObject *args);

/* KeyTable.records(span, clock, compress): serialize keys as RDB records. */
PyObject *dump_records(KeyTable *self, PyObject *args);

/* KeyTable.requests(span): serialize keys as the commands that recreate them. */
PyObject *dump_commands(KeyTable *self, PyObject *args);

/* KeyTable.requests_in_cluster_slot(cluster_slot, start, stop): likewise, with one MSET. */
PyObject *dump_cluster_slot(KeyTable *self, PyObject *args);

#endif
