#include "types/bitmap.h"

#include "base/pyutil.h"

/* The operations, numbered as in bitwise.py. */
enum {
    BITMAP_AND,
    BITMAP_OR,
    BITMAP_XOR,
    BITMAP_NOT,
    BITMAP_DIFF,
    BITMAP_DIFF1,
    BITMAP_ANDOR,
    BITMAP_ONE
};

#if defined(__x86_64__) && defined(__linux__) && defined(__GNUC__) && !defined(__clang__)
/* Compile a second version for processors with the POPCNT instruction. */
#define BITMAP_WITH_POPCNT __attribute__((target_clones("popcnt", "default")))
#else
#define BITMAP_WITH_POPCNT
#endif

BITMAP_WITH_POPCNT static Py_ssize_t
bitmap_popcount(const unsigned char *data, Py_ssize_t size)
{
    Py_ssize_t total = 0;
    for (; size >= 8; data += 8, size -= 8) {
        uint64_t word;
        memcpy(&word, data, 8);
        total += __builtin_popcountll(word);
    }
    for (; size > 0; data++, size--)
        total += __builtin_popcount(*data);
    return total;
}

PyObject *
bitmap_count(PyObject *Py_UNUSED(module), PyObject *args)
{
    Py_buffer value;
    Py_ssize_t start, stop;
    if (!PyArg_ParseTuple(args, "y*nn", &value, &start, &stop))
        return NULL;
    if (stop > value.len)
        stop = value.len;
    Py_ssize_t total = 0;
    if (start >= 0 && start < stop)
        total = bitmap_popcount((unsigned char *)value.buf + start, stop - start);
    PyBuffer_Release(&value);
    return PyLong_FromSsize_t(total);
}

/* Combine a source of `size` bytes into a result of `length` bytes. The source is padded with
   zeros, which matters only for AND. For BITOP ONE, `twice` collects the bits that were set more
   than once. */
static void
bitmap_apply(int operation, unsigned char *restrict result, unsigned char *restrict twice,
             const unsigned char *restrict source, Py_ssize_t size, Py_ssize_t length)
{
    assert(size <= length && (twice != NULL || operation != BITMAP_ONE));
    Py_ssize_t i;
    switch (operation) {
    case BITMAP_AND:
        for (i = 0; i < size; i++)
            result[i] &= source[i];
        memset(result + size, 0, length - size);
        break;
    case BITMAP_XOR:
        for (i = 0; i < size; i++)
            result[i] ^= source[i];
        break;
    case BITMAP_ONE:
        for (i = 0; i < size; i++) {
            twice[i] |= result[i] & source[i];
            result[i] |= source[i];
        }
        break;
    default:
        for (i = 0; i < size; i++)
            result[i] |= source[i];
    }
}

/* Combine the first source with `result`, which holds the union of all other sources, to finish
   BITOP DIFF, DIFF1 or ANDOR. */
static void
bitmap_apply_first(int operation, unsigned char *restrict result,
                   const unsigned char *restrict first, Py_ssize_t size, Py_ssize_t length)
{
    assert(size <= length);
    Py_ssize_t i;
    for (i = 0; i < size; i++) {
        unsigned char others = result[i];
        result[i] = operation == BITMAP_DIFF    ? first[i] & ~others
                    : operation == BITMAP_DIFF1 ? others & ~first[i]
                                                : first[i] & others;
    }
    if (operation != BITMAP_DIFF1)
        memset(result + size, 0, length - size);
}

PyObject *
bitmap_combine(PyObject *Py_UNUSED(module), PyObject *args)
{
    int operation;
    PyObject *sources;
    Py_ssize_t length;
    if (!PyArg_ParseTuple(args, "iO!n", &operation, &PyList_Type, &sources, &length))
        return NULL;
    PyObject *combined = PyBytes_FromStringAndSize(NULL, length);
    PyObject *scratch =
        operation == BITMAP_ONE ? PyByteArray_FromStringAndSize(NULL, length) : NULL;
    if (combined == NULL || (operation == BITMAP_ONE && scratch == NULL))
        goto failed;
    unsigned char *result = py_bytes_data(combined);
    unsigned char *twice = scratch ? (unsigned char *)PyByteArray_AS_STRING(scratch) : NULL;
    memset(result, 0, length);
    if (twice != NULL)
        memset(twice, 0, length);
    int first_is_special =
        operation == BITMAP_DIFF || operation == BITMAP_DIFF1 || operation == BITMAP_ANDOR;
    Py_ssize_t count = PyList_GET_SIZE(sources);
    /* DIFF, DIFF1 and ANDOR treat the first source specially, so they apply it last. */
    for (Py_ssize_t step = first_is_special; step < count + first_is_special; step++) {
        Py_buffer source;
        if (PyObject_GetBuffer(PyList_GET_ITEM(sources, step % count), &source, PyBUF_SIMPLE) < 0)
            goto failed;
        Py_ssize_t size = source.len < length ? source.len : length;
        if (step == count)
            bitmap_apply_first(operation, result, source.buf, size, length);
        else if (step == 0 && operation == BITMAP_AND)
            memcpy(result, source.buf, size);
        else
            bitmap_apply(operation, result, twice, source.buf, size, length);
        PyBuffer_Release(&source);
    }
    if (operation == BITMAP_NOT)
        for (Py_ssize_t i = 0; i < length; i++)
            result[i] = ~result[i];
    if (operation == BITMAP_ONE)
        for (Py_ssize_t i = 0; i < length; i++)
            result[i] &= ~twice[i];
    Py_XDECREF(scratch);
    return combined;
failed:
    Py_XDECREF(combined);
    Py_XDECREF(scratch);
    return NULL;
}
