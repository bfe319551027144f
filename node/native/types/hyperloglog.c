#include "types/hyperloglog.h"

#include "base/number.h"
#include "base/pyutil.h"
#include "formats/murmur.h"

#define HLL_HEADER_BYTES 16
#define HLL_SEED 0xadc83b19
#define HLL_REGISTERS 16384
#define HLL_DENSE_BYTES (HLL_HEADER_BYTES + HLL_REGISTERS * 6 / 8)

/* Return the index of an element's register, and store the element's rank, which is the value that
   the register must at least have. */
static int
hll_register_of(const char *data, Py_ssize_t size, int *rank)
{
    uint64_t hash = murmur_hash64((const unsigned char *)data, size, HLL_SEED);
    *rank = __builtin_ctzll(hash >> 14 | 1ULL << 50) + 1;
    assert(*rank < 64);
    return hash % HLL_REGISTERS;
}

PyObject *
hll_locate(PyObject *Py_UNUSED(module), PyObject *element)
{
    char *data;
    Py_ssize_t size;
    if (PyBytes_AsStringAndSize(element, &data, &size) < 0)
        return NULL;
    int rank;
    int index = hll_register_of(data, size, &rank);
    return PyLong_FromLong(index << 6 | rank);
}

PyObject *
hll_add_dense(PyObject *Py_UNUSED(module), PyObject *const *args, Py_ssize_t nargs)
{
    char *data;
    Py_ssize_t size;
    if (nargs != 2 || !PyByteArray_Check(args[0])
        || PyByteArray_GET_SIZE(args[0]) != HLL_DENSE_BYTES) {
        PyErr_SetString(PyExc_TypeError, "add_dense takes the bytearray of a dense HyperLogLog");
        return NULL;
    }
    if (PyBytes_AsStringAndSize(args[1], &data, &size) < 0)
        return NULL;
    int rank;
    int bit = hll_register_of(data, size, &rank) * 6;
    unsigned char *at =
        (unsigned char *)PyByteArray_AS_STRING(args[0]) + HLL_HEADER_BYTES + bit / 8;
    /* A register spans two bytes only if it begins in the last five bits of a byte. */
    int shift = bit & 7, wide = shift > 2;
    unsigned int word = at[0] | (wide ? at[1] << 8 : 0);
    if ((int)(word >> shift & 63) >= rank)
        Py_RETURN_FALSE;
    word = (word & ~(63u << shift)) | (unsigned int)rank << shift;
    at[0] = word & 255;
    if (wide)
        at[1] = word >> 8 & 255;
    Py_RETURN_TRUE;
}

/* Read bytes or a bytearray. On failure, return 0 with an exception set. */
static int
hll_read_string(PyObject *value, const unsigned char **data, Py_ssize_t *size)
{
    if (!PyBytes_Check(value) && !PyByteArray_Check(value)) {
        PyErr_SetString(PyExc_TypeError, "a HyperLogLog is bytes or a bytearray");
        return 0;
    }
    *data = PyBytes_Check(value) ? py_bytes_data(value)
                                 : (const unsigned char *)PyByteArray_AS_STRING(value);
    *size = Py_SIZE(value);
    return 1;
}

/* Process `span` registers that have the same value: merge them into `registers` by taking the
   maximum, or add them to the histogram `counts` if `registers` is NULL. */
static inline void
hll_record_run(unsigned char *registers, int *counts, int first, int span, int value)
{
    if (registers == NULL)
        counts[value] += span;
    else
        for (int at = first; value && at < first + span; at++)
            registers[at] = registers[at] < value ? value : registers[at];
}

/* Pass all registers of a HyperLogLog to hll_record_run(). Return 0 if the HyperLogLog is
   corrupt. */
static inline int
hll_record(const unsigned char *data, Py_ssize_t size, unsigned char *registers, int *counts)
{
    int first = 0;
    if (size == HLL_DENSE_BYTES && data[4] == 0) {
        for (data += HLL_HEADER_BYTES; first < HLL_REGISTERS; data += 3)
            for (int shift = 0; shift < 24; shift += 6) {
                int word = data[0] | data[1] << 8 | data[2] << 16;
                hll_record_run(registers, counts, first++, 1, word >> shift & 63);
            }
        return 1;
    }
    for (Py_ssize_t at = HLL_HEADER_BYTES; at < size; at++) {
        int code = data[at], span = (code & (code & 0x80 ? 3 : 0x3f)) + 1;
        if (code >> 6 == 1) {
            if (++at == size)
                return 0;
            span = ((code & 0x3f) << 8 | data[at]) + 1;
        }
        if (first + span > HLL_REGISTERS)
            return 0;
        hll_record_run(registers, counts, first, span, code & 0x80 ? (code >> 2 & 31) + 1 : 0);
        first += span;
    }
    return first == HLL_REGISTERS;
}

PyObject *
hll_merge_registers(PyObject *Py_UNUSED(module), PyObject *const *args, Py_ssize_t nargs)
{
    const unsigned char *data;
    Py_ssize_t size;
    if (nargs != 2 || !PyByteArray_Check(args[0]) || Py_SIZE(args[0]) != HLL_REGISTERS)
        return PyErr_Format(PyExc_TypeError, "merge_registers takes a bytearray of registers");
    if (!hll_read_string(args[1], &data, &size))
        return NULL;
    unsigned char *registers = (unsigned char *)PyByteArray_AS_STRING(args[0]);
    return PyBool_FromLong(hll_record(data, size, registers, NULL));
}

PyObject *
hll_count_registers(PyObject *Py_UNUSED(module), PyObject *const *args, Py_ssize_t nargs)
{
    const unsigned char *data;
    Py_ssize_t size;
    if (!py_check_nargs(nargs, 2) || !hll_read_string(args[0], &data, &size))
        return NULL;
    int counts[64] = {0};
    if (args[1] == Py_True) {
        for (Py_ssize_t at = 0; at < size && at < HLL_REGISTERS; at++)
            counts[data[at] & 63]++;
    } else if (!hll_record(data, size, NULL, counts)) {
        Py_RETURN_NONE;
    }
    PyObject *found = PyList_New(64);
    for (int value = 0; found != NULL && value < 64; value++)
        py_list_fill(&found, value, PyLong_FromLong(counts[value]));
    return found;
}

PyObject *
hll_read_estimate(PyObject *Py_UNUSED(module), PyObject *value)
{
    const unsigned char *data;
    Py_ssize_t size;
    if (!hll_read_string(value, &data, &size))
        return NULL;
    if (size < HLL_HEADER_BYTES || memcmp(data, "HYLL", 4) || data[4] > 1
        || (data[4] == 0 && size != HLL_DENSE_BYTES))
        return PyLong_FromLong(-2);
    if (data[15] & 0x80)
        return PyLong_FromLong(-1);
    return PyLong_FromUnsignedLongLong(number_read_uint(data + 8, 8, 0));
}
