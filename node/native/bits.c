/* Fast versions of operations on the bits of strings.

   bitwise.py describes and calls them, and has slower ones for installations without a compiler. */

#define PY_SSIZE_T_CLEAN
#include <Python.h>

#include <math.h>
#include <stdint.h>
#include <string.h>

#include "checksum.h"

/* Operations, as in bitwise.py. */
enum { AND, OR, XOR, NOT, DIFF, DIFF1, ANDOR, ONE };

#if defined(__x86_64__) && defined(__linux__) && defined(__GNUC__) && !defined(__clang__)
/* Compile the function for processors that have the instruction, too. */
#define WITH_POPCNT __attribute__((target_clones("popcnt", "default")))
#else
#define WITH_POPCNT
#endif

WITH_POPCNT static Py_ssize_t
count_all(const unsigned char *data, Py_ssize_t size)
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

/* count(value, start, stop) */
static PyObject *
bits_count(PyObject *module, PyObject *arguments)
{
    Py_buffer value;
    Py_ssize_t start, stop;
    if (!PyArg_ParseTuple(arguments, "y*nn", &value, &start, &stop))
        return NULL;
    if (stop > value.len)
        stop = value.len;
    Py_ssize_t total = 0;
    if (start >= 0 && start < stop)
        total = count_all((unsigned char *)value.buf + start, stop - start);
    PyBuffer_Release(&value);
    return PyLong_FromSsize_t(total);
}

/* Combine `size` bytes of a source with the result. What is beyond the source's end counts as
   zeros, which change the result only of AND. */
static void
combine_one(int operation, unsigned char *restrict result, unsigned char *restrict twice,
            const unsigned char *restrict source, Py_ssize_t size, Py_ssize_t length)
{
    Py_ssize_t i;
    switch (operation) {
    case AND:
        for (i = 0; i < size; i++)
            result[i] &= source[i];
        memset(result + size, 0, length - size);
        break;
    case XOR:
        for (i = 0; i < size; i++)
            result[i] ^= source[i];
        break;
    case ONE:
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

/* Turn the union of all sources but the first into the result of DIFF, DIFF1 or ANDOR. */
static void
combine_first(int operation, unsigned char *restrict result, const unsigned char *restrict first,
              Py_ssize_t size, Py_ssize_t length)
{
    Py_ssize_t i;
    for (i = 0; i < size; i++) {
        unsigned char others = result[i];
        result[i] = operation == DIFF    ? first[i] & ~others
                    : operation == DIFF1 ? others & ~first[i]
                                         : first[i] & others;
    }
    if (operation != DIFF1)
        memset(result + size, 0, length - size);
}

/* combine(operation, sources, length) */
static PyObject *
bits_combine(PyObject *module, PyObject *arguments)
{
    int operation;
    PyObject *sources;
    Py_ssize_t length;
    if (!PyArg_ParseTuple(arguments, "iO!n", &operation, &PyList_Type, &sources, &length))
        return NULL;
    PyObject *combined = PyBytes_FromStringAndSize(NULL, length);
    PyObject *scratch = operation == ONE ? PyByteArray_FromStringAndSize(NULL, length) : NULL;
    if (combined == NULL || (operation == ONE && scratch == NULL))
        goto failed;
    unsigned char *result = (unsigned char *)PyBytes_AS_STRING(combined);
    unsigned char *twice = scratch ? (unsigned char *)PyByteArray_AS_STRING(scratch) : NULL;
    memset(result, 0, length);
    if (twice != NULL)
        memset(twice, 0, length);
    int apart = operation == DIFF || operation == DIFF1 || operation == ANDOR;
    Py_ssize_t count = PyList_GET_SIZE(sources);
    /* The first source comes last where it has its own role. */
    for (Py_ssize_t step = apart; step < count + apart; step++) {
        Py_buffer source;
        if (PyObject_GetBuffer(PyList_GET_ITEM(sources, step % count), &source, PyBUF_SIMPLE) < 0)
            goto failed;
        Py_ssize_t size = source.len < length ? source.len : length;
        if (step == count)
            combine_first(operation, result, source.buf, size, length);
        else if (step == 0 && operation == AND)
            memcpy(result, source.buf, size);
        else
            combine_one(operation, result, twice, source.buf, size, length);
        PyBuffer_Release(&source);
    }
    if (operation == NOT)
        for (Py_ssize_t i = 0; i < length; i++)
            result[i] = ~result[i];
    if (operation == ONE)
        for (Py_ssize_t i = 0; i < length; i++)
            result[i] &= ~twice[i];
    Py_XDECREF(scratch);
    return combined;
failed:
    Py_XDECREF(combined);
    Py_XDECREF(scratch);
    return NULL;
}

/* Return the hash of an element of a HyperLogLog: MurmurHash64A by Austin Appleby, in the public
   domain. */
static uint64_t
hash_element(const unsigned char *data, Py_ssize_t left)
{
    const uint64_t factor = 0xc6a4a7935bd1e995;
    uint64_t hash = 0xadc83b19 ^ (uint64_t)left * factor;
    for (; left >= 8; data += 8, left -= 8) {
        uint64_t word = 0;
        for (int i = 7; i >= 0; i--)
            word = word << 8 | data[i];
        word *= factor;
        word ^= word >> 47;
        hash = (hash ^ word * factor) * factor;
    }
    if (left > 0) {
        uint64_t word = 0;
        while (left > 0)
            word = word << 8 | data[--left];
        hash = (hash ^ word) * factor;
    }
    hash = (hash ^ hash >> 47) * factor;
    return hash ^ hash >> 47;
}

/* Return an element's register, and the value that it has at least. */
static int
find_register(const char *data, Py_ssize_t size, int *least)
{
    uint64_t hash = hash_element((const unsigned char *)data, size);
    *least = __builtin_ctzll(hash >> 14 | 1ULL << 50) + 1;
    return hash & 16383;
}

/* locate(element) */
static PyObject *
bits_locate(PyObject *module, PyObject *element)
{
    char *data;
    Py_ssize_t size;
    if (PyBytes_AsStringAndSize(element, &data, &size) < 0)
        return NULL;
    int least;
    int place = find_register(data, size, &least);
    return PyLong_FromLong(place << 6 | least);
}

/* raise_dense(value, element) */
static PyObject *
bits_raise_dense(PyObject *module, PyObject *const *arguments, Py_ssize_t count)
{
    char *data;
    Py_ssize_t size;
    if (count != 2 || !PyByteArray_Check(arguments[0])
        || PyByteArray_GET_SIZE(arguments[0]) != 12304) {
        PyErr_SetString(PyExc_TypeError, "raise_dense takes the bytearray of a dense HyperLogLog");
        return NULL;
    }
    if (PyBytes_AsStringAndSize(arguments[1], &data, &size) < 0)
        return NULL;
    int least;
    int bit = find_register(data, size, &least) * 6;
    unsigned char *at = (unsigned char *)PyByteArray_AS_STRING(arguments[0]) + 16 + bit / 8;
    /* Only registers that begin at the last bits of a byte reach into the next one. */
    int shift = bit & 7, wide = shift > 2;
    unsigned int word = at[0] | (wide ? at[1] << 8 : 0);
    if ((int)(word >> shift & 63) >= least)
        Py_RETURN_FALSE;
    word = (word & ~(63u << shift)) | (unsigned int)least << shift;
    at[0] = word & 255;
    if (wide)
        at[1] = word >> 8 & 255;
    Py_RETURN_TRUE;
}

/* find_run(value, index) */
static PyObject *
bits_find_run(PyObject *module, PyObject *const *arguments, Py_ssize_t count)
{
    if (count != 2 || !PyByteArray_Check(arguments[0])) {
        PyErr_SetString(PyExc_TypeError, "find_run takes a bytearray and an integer");
        return NULL;
    }
    long index = PyLong_AsLong(arguments[1]);
    if (index == -1 && PyErr_Occurred())
        return NULL;
    const unsigned char *value = (const unsigned char *)PyByteArray_AS_STRING(arguments[0]);
    int64_t size = PyByteArray_GET_SIZE(arguments[0]), at = 16, before = 16, first = 0;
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

/* read_estimate(value) */
static PyObject *
bits_read_estimate(PyObject *module, PyObject *value)
{
    const unsigned char *text;
    Py_ssize_t size;
    if (PyBytes_Check(value)) {
        text = (const unsigned char *)PyBytes_AS_STRING(value);
        size = PyBytes_GET_SIZE(value);
    } else if (PyByteArray_Check(value)) {
        text = (const unsigned char *)PyByteArray_AS_STRING(value);
        size = PyByteArray_GET_SIZE(value);
    } else {
        PyErr_SetString(PyExc_TypeError, "a HyperLogLog is bytes or a bytearray");
        return NULL;
    }
    if (size < 16 || memcmp(text, "HYLL", 4) || text[4] > 1 || (text[4] == 0 && size != 12304))
        return PyLong_FromLong(-2);
    if (text[15] & 0x80)
        return PyLong_FromLong(-1);
    uint64_t found = 0;
    for (int at = 15; at >= 8; at--)
        found = found << 8 | text[at];
    return PyLong_FromUnsignedLongLong(found);
}

/* Return the middle of a column or row of the grid of geohashes, whose number is in the even bits.
   The steps are those of geohash.py, so that the results are equal to the last digit. */
static double
find_middle(uint64_t bits, double limit)
{
    bits &= 0x5555555555555555;
    bits = (bits | bits >> 1) & 0x3333333333333333;
    bits = (bits | bits >> 2) & 0x0f0f0f0f0f0f0f0f;
    bits = (bits | bits >> 4) & 0x00ff00ff00ff00ff;
    bits = (bits | bits >> 8) & 0x0000ffff0000ffff;
    bits = (bits | bits >> 16) & 0x00000000ffffffff;
    double size = limit * 2, count = 67108864, cell = (double)bits;
    double least = -limit + cell / count * size, most = -limit + (cell + 1) / count * size;
    double middle = (least + most) / 2;
    return middle > limit ? limit : middle > -limit ? middle : -limit;
}

/* Return how far the longitudes of places in a circle are from its centre. */
static double
find_width(double latitude, double radius)
{
    const double quarter = 3.14159265358979323846 / 2;
    /* Around a pole, they are all longitudes. */
    return fabs(latitude) + radius < quarter ? asin(sin(radius) / cos(latitude)) : 2 * quarter;
}

/* find_near(keys, members, longitude, latitude, radius, found, plain) */
static PyObject *
bits_find_near(PyObject *module, PyObject *const *arguments, Py_ssize_t count)
{
    const double radian = 3.14159265358979323846 / 180, earth = 6372797.560856;
    double numbers[3];
    if (count != 7 || !PyList_Check(arguments[1]) || !PyList_Check(arguments[5])) {
        PyErr_SetString(PyExc_TypeError,
                        "find_near takes keys, a list, numbers, a list and a bool");
        return NULL;
    }
    for (int at = 0; at < 3; at++) {
        numbers[at] = PyFloat_AsDouble(arguments[2 + at]);
        if (numbers[at] == -1.0 && PyErr_Occurred())
            return NULL;
    }
    double longitude = numbers[0] * radian, first = numbers[1] * radian, radius = numbers[2];
    PyObject *members = arguments[1], *found = arguments[5];
    int plain = arguments[6] == Py_True;
    Py_buffer keys;
    if (PyObject_GetBuffer(arguments[0], &keys, PyBUF_SIMPLE) < 0)
        return NULL;
    const double *score = keys.buf;
    Py_ssize_t stop = keys.len / (Py_ssize_t)sizeof(double);
    if (stop > PyList_GET_SIZE(members))
        stop = PyList_GET_SIZE(members);
    double narrowing = cos(first);
    /* Most places are outside of a frame. The tolerance exceeds all errors of rounding. */
    double reach = radius / earth * 1.000001 + 1e-12, width = find_width(first, reach) * 1.000001;
    for (Py_ssize_t at = 0; at < stop; at++) {
        uint64_t bits = (uint64_t)score[at];
        double second = find_middle(bits, 85.05112878) * radian;
        if (fabs(second - first) > reach)
            continue;
        double eastward = find_middle(bits >> 1, 180) * radian - longitude;
        if (fabs(eastward) > width && fabs(eastward) < 360 * radian - width)
            continue;
        double half = sin(eastward / 2);
        double distance;
        if (half == 0) {
            distance = earth * fabs(second - first);
        } else {
            double other = sin((second - first) / 2);
            double root = other * other + narrowing * cos(second) * half * half;
            distance = 2 * earth * asin(sqrt(root));
        }
        if (distance > radius)
            continue;
        PyObject *member = PyList_GET_ITEM(members, at);
        PyObject *item =
            plain ? Py_NewRef(member) : Py_BuildValue("Odd", member, score[at], distance);
        int failed = item == NULL || PyList_Append(found, item) < 0;
        Py_XDECREF(item);
        if (failed) {
            PyBuffer_Release(&keys);
            return NULL;
        }
    }
    PyBuffer_Release(&keys);
    Py_RETURN_NONE;
}

static PyMethodDef functions[] = {
    {"checksum", bits_checksum, METH_VARARGS, NULL},
    {"combine", bits_combine, METH_VARARGS, NULL},
    {"count", bits_count, METH_VARARGS, NULL},
    {"find_near", (PyCFunction)(void (*)(void))bits_find_near, METH_FASTCALL, NULL},
    {"find_run", (PyCFunction)(void (*)(void))bits_find_run, METH_FASTCALL, NULL},
    {"locate", bits_locate, METH_O, NULL},
    {"raise_dense", (PyCFunction)(void (*)(void))bits_raise_dense, METH_FASTCALL, NULL},
    {"read_estimate", bits_read_estimate, METH_O, NULL},
    {NULL, NULL, 0, NULL},
};

static struct PyModuleDef definition = {
    PyModuleDef_HEAD_INIT,
    .m_name = "sentrio.node.native.bits",
    .m_size = -1,
    .m_methods = functions,
};

PyMODINIT_FUNC
PyInit_bits(void)
{
    make_checksums();
    return PyModule_Create(&definition);
}
