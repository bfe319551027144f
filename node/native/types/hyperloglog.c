#include "types/hyperloglog.h"

#include "base/number.h"
#include "base/pyutil.h"

#define HLL_HEADER_BYTES 16
#define HLL_REGISTERS 16384
#define HLL_DENSE_BYTES (HLL_HEADER_BYTES + HLL_REGISTERS * 6 / 8)

/* Return the hash of an element: MurmurHash64A by Austin Appleby, which is in the public domain. */
static uint64_t
hll_hash(const unsigned char *data, Py_ssize_t left)
{
    const uint64_t factor = 0xc6a4a7935bd1e995;
    uint64_t hash = 0xadc83b19 ^ (uint64_t)left * factor;
    for (; left >= 8; data += 8, left -= 8) {
        uint64_t word = number_read_uint(data, 8, 0) * factor;
        word ^= word >> 47;
        hash = (hash ^ word * factor) * factor;
    }
    if (left > 0)
        hash = (hash ^ number_read_uint(data, left, 0)) * factor;
    hash = (hash ^ hash >> 47) * factor;
    return hash ^ hash >> 47;
}

/* Return the index of an element's register, and store its rank: the register's minimum value. */
static int
hll_register_of(const char *data, Py_ssize_t size, int *rank)
{
    uint64_t hash = hll_hash((const unsigned char *)data, size);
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
    /* Only registers that begin at the last bits of a byte reach into the next one. */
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

PyObject *
hll_find_run(PyObject *Py_UNUSED(module), PyObject *const *args, Py_ssize_t nargs)
{
    if (nargs != 2 || !PyByteArray_Check(args[0])) {
        PyErr_SetString(PyExc_TypeError, "find_run takes a bytearray and an integer");
        return NULL;
    }
    long index = PyLong_AsLong(args[1]);
    if (index == -1 && PyErr_Occurred())
        return NULL;
    const unsigned char *value = (const unsigned char *)PyByteArray_AS_STRING(args[0]);
    int64_t size = PyByteArray_GET_SIZE(args[0]), at = HLL_HEADER_BYTES, before = at, first = 0;
    while (at < size) {
        int64_t span, width = 1;
        if (value[at] & 0x80) {
            span = (value[at] & 3) + 1;
        } else if (value[at] & 0x40) {
            if (at + 1 == size)
                break;
            span = ((value[at] & 0x3f) << 8 | value[at + 1]) + 1;
            width = 2;
        } else {
            span = value[at] + 1;
        }
        if (index < first + span)
            return PyLong_FromLongLong(at | before << 20 | first << 40);
        before = at;
        at += width;
        first += span;
    }
    return PyLong_FromLong(-1);
}

PyObject *
hll_read_estimate(PyObject *Py_UNUSED(module), PyObject *value)
{
    const unsigned char *data;
    Py_ssize_t size;
    if (PyBytes_Check(value)) {
        data = py_bytes_data(value);
        size = PyBytes_GET_SIZE(value);
    } else if (PyByteArray_Check(value)) {
        data = (const unsigned char *)PyByteArray_AS_STRING(value);
        size = PyByteArray_GET_SIZE(value);
    } else {
        PyErr_SetString(PyExc_TypeError, "a HyperLogLog is bytes or a bytearray");
        return NULL;
    }
    if (size < HLL_HEADER_BYTES || memcmp(data, "HYLL", 4) || data[4] > 1
        || (data[4] == 0 && size != HLL_DENSE_BYTES))
        return PyLong_FromLong(-2);
    if (data[15] & 0x80)
        return PyLong_FromLong(-1);
    return PyLong_FromUnsignedLongLong(number_read_uint(data + 8, 8, 0));
}
