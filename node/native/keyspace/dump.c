#include "keyspace/dump.h"

#include "base/number.h"
#include "formats/rdb.h"
#include "formats/rdb_packed.h"
#include "formats/resp.h"
#include "keyspace/scan.h"
#include "keyspace/slot_lists.h"

/* One call of dump_slots() returns about this much output. The last key may exceed the limit. */
#define DUMP_CHUNK_BYTES 65536
#define DUMP_MAX_KEY_OUTPUT_BYTES 4096 /* the output limit for one key, as RDB or as AOF */
#define DUMP_MAX_COMMAND_ELEMENTS 64   /* per command, as in Redis's AOF rewrite */

/* Writes one key, and returns the end of the output. Idle times are relative to `clock`, and are
   left out if `clock` is -1. */
typedef unsigned char *DumpWriter(const KeyTable *self, Entry *entry, int64_t clock,
                                  int may_compress, unsigned char *to);

static unsigned char *
dump_write_record(const KeyTable *self, Entry *entry, int64_t clock, int may_compress,
                  unsigned char *to)
{
    if (entry->has_deadline) {
        *to++ = RDB_OPCODE_EXPIRETIME_MS;
        to = number_write_le(to, table_expiring(self, entry)->deadline, 8);
    }
    if (clock >= 0) {
        *to++ = RDB_OPCODE_IDLE;
        to = rdb_write_length(to, (clock - entry->clock) & ENTRY_CLOCK_MASK);
    }
    Slice key = entry_key(entry), value = entry_inline_value(entry);
    *to++ = entry_is_packed(entry) ? rdb_packed_type(entry->form, value) : RDB_TYPE_STRING;
    to = rdb_write_string(to, key.data, key.size, may_compress);
    if (entry_is_packed(entry))
        return rdb_packed_write(to, entry->form, value, may_compress);
    return rdb_write_string(to, value.data, value.size, may_compress);
}

/* Write the start of a command: its name and the key, which `nargs` more arguments will follow. */
static FORCE_INLINE unsigned char *
dump_begin_command(unsigned char *to, const char *name, const Entry *entry, size_t nargs)
{
    Slice key = entry_key(entry);
    to = resp_write_header(to, '*', 2 + nargs);
    to = resp_write_bulk(to, name, strlen(name));
    return resp_write_bulk(to, key.data, key.size);
}

/* Write the commands that recreate a packed value. */
static unsigned char *
dump_write_collection(unsigned char *to, Entry *entry)
{
    static const char *const names[] = {[PACKED_HASH] = "HMSET",
                                        [PACKED_SET] = "SADD",
                                        [PACKED_ZSET] = "ZADD",
                                        [PACKED_LIST] = "RPUSH"};
    int kind = entry->form;
    Slice packed = entry_inline_value(entry);
    size_t remaining = packed_count(kind, packed), i = 0;
    for (PackedIterator each = packed_iterate(kind, packed); packed_next(&each); i++, remaining--) {
        if (i % DUMP_MAX_COMMAND_ELEMENTS == 0) {
            size_t count = Py_MIN(remaining, DUMP_MAX_COMMAND_ELEMENTS);
            to = dump_begin_command(to, names[kind], entry,
                                    count * packed_strings_per_element(kind));
        }
        if (kind == PACKED_ZSET) {
            unsigned char score[NUMBER_MAX_DOUBLE_BYTES];
            to = resp_write_bulk(to, score, number_format_double(score, each.score));
        }
        to = resp_write_bulk(to, each.name.data, each.name.size);
        if (kind == PACKED_HASH)
            to = resp_write_bulk(to, each.value.data, each.value.size);
    }
    return to;
}

/* Write the PEXPIREAT of a key, if it has a deadline. */
static unsigned char *
dump_write_deadline(const KeyTable *self, Entry *entry, unsigned char *to)
{
    if (!entry->has_deadline)
        return to;
    unsigned char time[NUMBER_MAX_INT_BYTES];
    to = dump_begin_command(to, "PEXPIREAT", entry, 1);
    return resp_write_bulk(to, time,
                           number_write_int(time, table_expiring(self, entry)->deadline) - time);
}

static unsigned char *
dump_write_commands(const KeyTable *self, Entry *entry, int64_t Py_UNUSED(clock),
                    int Py_UNUSED(may_compress), unsigned char *to)
{
    if (entry_is_packed(entry)) {
        to = dump_write_collection(to, entry);
    } else {
        Slice value = entry_inline_value(entry);
        to = resp_write_bulk(dump_begin_command(to, "SET", entry, 1), value.data, value.size);
    }
    return dump_write_deadline(self, entry, to);
}

/* Write one MSET for those entries that are strings, if there are any. */
static unsigned char *
dump_write_strings(Entry **entries, Py_ssize_t count, unsigned char *to)
{
    size_t strings = 0;
    for (Py_ssize_t i = 0; i < count; i++)
        strings += !entry_is_packed(entries[i]);
    if (strings == 0)
        return to;
    to = resp_write_bulk(resp_write_header(to, '*', 1 + 2 * strings), "MSET", 4);
    for (Py_ssize_t i = 0; i < count; i++) {
        if (entry_is_packed(entries[i]))
            continue;
        Slice key = entry_key(entries[i]), value = entry_inline_value(entries[i]);
        to = resp_write_bulk(resp_write_bulk(to, key.data, key.size), value.data, value.size);
    }
    return to;
}

/* Return whether a key can be serialized in C: its value must be stored in the entry itself
   without compression, and its name must be short. */
static int
dump_is_simple(const Entry *entry)
{
    return !entry_is_external(entry) && !entry_is_compressed(entry)
           && entry_key(entry).size <= RDB_MAX_STRING_BYTES;
}

/* Prefetch the keys, inline values and deadlines of a chain. */
static void
dump_prefetch_contents(const KeyTable *self, const Entry *entry)
{
    for (; entry != NULL; entry = entry->next) {
        Py_ssize_t last = Py_MIN(entry_block_size(entry), ALLOC_MAX_SMALL_BYTES) - 1;
        for (; last > 0; last -= 64)
            PREFETCH((const char *)entry + last);
        if (entry->has_deadline)
            PREFETCH(&self->expiring[entry->position].deadline);
    }
}

/* The argument `span` of the methods. */
typedef struct {
    Py_ssize_t start, stop, max_rows;
    int only_marked;
} DumpSpan;

#define DUMP_SPAN_FORMAT "(nnnp)"
#define DUMP_SPAN_FIELDS(span) &(span).start, &(span).stop, &(span).max_rows, &(span).only_marked

/* Serialize the keys of a span, or of its beginning if the output chunk fills up. Without `write`,
   all keys are skipped. Return (next slot, number of keys written, output, the skipped keys as
   scan_describe_row() returns them). */
static PyObject *
dump_slots(KeyTable *self, DumpSpan span, int64_t clock, int may_compress, DumpWriter *write)
{
    Py_ssize_t count = 0, index = span.start;
    if (index < 0) {
        PyErr_SetString(PyExc_IndexError, "no such slot");
        return NULL;
    }
    PyObject *others = PyList_New(0);
    if (others == NULL)
        return NULL;
    unsigned char *chunk = PyMem_RawMalloc(DUMP_CHUNK_BYTES + DUMP_MAX_KEY_OUTPUT_BYTES),
                  *to = chunk;
    int ok = chunk != NULL || PyErr_NoMemory();
    for (; ok && index < Py_MIN(span.stop, self->size) && to < chunk + DUMP_CHUNK_BYTES
           && PyList_GET_SIZE(others) < span.max_rows;
         index++) {
        if (index + 2 < Py_MIN(span.stop, self->size)) {
            table_prefetch_ahead(self, index);
            dump_prefetch_contents(self, self->slots[index + 2]);
        }
        for (Entry *entry = self->slots[index]; ok && entry != NULL; entry = entry->next) {
            if (span.only_marked && !table_set_mark(self, entry, 0))
                continue;
            if (write != NULL && dump_is_simple(entry) && to < chunk + DUMP_CHUNK_BYTES) {
                to = write(self, entry, clock, may_compress, to);
                assert(to <= chunk + DUMP_CHUNK_BYTES + DUMP_MAX_KEY_OUTPUT_BYTES);
                count++;
            } else {
                ok = py_list_append_new(others, scan_describe_row(self, entry, 0));
            }
        }
    }
    PyObject *found = NULL;
    if (ok)
        found = Py_BuildValue("nny#O", index, count, (char *)chunk, to - chunk, others);
    PyMem_RawFree(chunk);
    Py_DECREF(others);
    return found;
}

PyObject *
dump_rows(KeyTable *self, PyObject *args)
{
    DumpSpan span;
    if (!PyArg_ParseTuple(args, DUMP_SPAN_FORMAT, DUMP_SPAN_FIELDS(span)))
        return NULL;
    return dump_slots(self, span, -1, 0, NULL);
}

PyObject *
dump_records(KeyTable *self, PyObject *args)
{
    DumpSpan span;
    long long clock;
    int may_compress;
    if (!PyArg_ParseTuple(args, DUMP_SPAN_FORMAT "Lp", DUMP_SPAN_FIELDS(span), &clock,
                          &may_compress))
        return NULL;
    return dump_slots(self, span, clock, may_compress, dump_write_record);
}

PyObject *
dump_commands(KeyTable *self, PyObject *args)
{
    DumpSpan span;
    if (!PyArg_ParseTuple(args, DUMP_SPAN_FORMAT, DUMP_SPAN_FIELDS(span)))
        return NULL;
    return dump_slots(self, span, -1, 0, dump_write_commands);
}

PyObject *
dump_cluster_slot(KeyTable *self, PyObject *args)
{
    /* Creating a list can run Python code, so it comes before the table is read. */
    PyObject *others = PyList_New(0);
    if (others == NULL)
        return NULL;
    Entry *entries[SLOT_LISTS_BATCH_KEYS];
    Py_ssize_t total = slot_lists_gather(self, args, entries), count = 0;
    int ok = total >= 0;
    for (Py_ssize_t i = 0; ok && i < total; i++) {
        if (!table_set_mark(self, entries[i], 1))
            continue;
        if (dump_is_simple(entries[i]))
            entries[count++] = entries[i];
        else
            ok = py_list_append_new(others, scan_describe_row(self, entries[i], 0));
    }
    unsigned char *chunk = ok ? PyMem_RawMalloc(count * DUMP_MAX_KEY_OUTPUT_BYTES) : NULL;
    PyObject *found = NULL;
    if (chunk != NULL) {
        unsigned char *to = dump_write_strings(entries, count, chunk);
        for (Py_ssize_t i = 0; i < count; i++) {
            if (entry_is_packed(entries[i]))
                to = dump_write_collection(to, entries[i]);
            to = dump_write_deadline(self, entries[i], to);
        }
        assert(to <= chunk + count * DUMP_MAX_KEY_OUTPUT_BYTES);
        found = Py_BuildValue("iny#O", 0, count, (char *)chunk, to - chunk, others);
    } else if (ok) {
        PyErr_NoMemory();
    }
    PyMem_RawFree(chunk);
    Py_DECREF(others);
    return found;
}
