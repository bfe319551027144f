/* The extension `bits`: loops over bits and bytes that are too slow in Python. */

#include "base/platform.h"

#include <locale.h>

#include "base/number.h"
#include "base/pyutil.h"
#include "base/slice.h"
#include "formats/crc64.h"
#include "formats/murmur.h"
#include "types/bitmap.h"
#include "types/hyperloglog.h"

/* checksum(data, crc): update a CRC-64 with more data. */
static PyObject *
bits_checksum(PyObject *Py_UNUSED(module), PyObject *args)
{
    Py_buffer data;
    unsigned long long crc;
    if (!PyArg_ParseTuple(args, "y*K", &data, &crc))
        return NULL;
    crc = crc64_update(crc, data.buf, data.len);
    PyBuffer_Release(&data);
    return PyLong_FromUnsignedLongLong(crc);
}

/* Hash the arguments (data, seed) with the 64-bit or the 32-bit function. */
static PyObject *
bits_murmur(PyObject *const *args, Py_ssize_t nargs, int is_wide)
{
    if (!py_check_nargs(nargs, 2) || !py_check_bytes("the data", args[0]))
        return NULL;
    uint64_t seed = PyLong_AsUnsignedLongLongMask(args[1]);
    if (seed == UINT64_MAX && PyErr_Occurred())
        return NULL;
    const unsigned char *data = py_bytes_data(args[0]);
    size_t size = Py_SIZE(args[0]);
    return PyLong_FromUnsignedLongLong(is_wide ? murmur_hash64(data, size, seed)
                                               : murmur_hash32(data, size, seed));
}

static PyObject *
bits_murmur32(PyObject *Py_UNUSED(module), PyObject *const *args, Py_ssize_t nargs)
{
    return bits_murmur(args, nargs, 0);
}

static PyObject *
bits_murmur64(PyObject *Py_UNUSED(module), PyObject *const *args, Py_ssize_t nargs)
{
    return bits_murmur(args, nargs, 1);
}

#define BITS_MAX_DECIMAL_BYTES 40

/* Return whether an object is a short decimal without an exponent, such as b"-1.5". */
static int
bits_is_decimal(PyObject *text)
{
    if (!PyBytes_Check(text) || Py_SIZE(text) > BITS_MAX_DECIMAL_BYTES)
        return 0;
    const char *begin = PyBytes_AS_STRING(text), *at = begin + (*begin == '-');
    size_t digits = strspn(at, "0123456789");
    at += digits;
    if (*at == '.')
        at += 1 + strspn(at + 1, "0123456789");
    return digits && at == begin + Py_SIZE(text);
}

/* add_decimals(a, b): add two decimal strings as long doubles, and return the sum as a string.
   Return None if either string is not a short decimal, if long double is not the 80-bit type of
   x86, or if the locale's decimal point is not ".". */
static PyObject *
bits_add_decimals(PyObject *Py_UNUSED(module), PyObject *const *args, Py_ssize_t nargs)
{
    if (!py_check_nargs(nargs, 2))
        return NULL;
    if (__LDBL_MANT_DIG__ != 64 || *localeconv()->decimal_point != '.' || !bits_is_decimal(args[0])
        || !bits_is_decimal(args[1]))
        Py_RETURN_NONE;
    long double sum =
        strtold(PyBytes_AS_STRING(args[0]), NULL) + strtold(PyBytes_AS_STRING(args[1]), NULL);
    char text[2 * BITS_MAX_DECIMAL_BYTES];
    int size = snprintf(text, sizeof text, "%.17Lf", sum);
    while (text[size - 1] == '0')
        size--;
    size -= text[size - 1] == '.';
    int is_negative_zero = size == 2 && text[0] == '-' && text[1] == '0';
    return PyBytes_FromStringAndSize(text + is_negative_zero, size - is_negative_zero);
}

typedef struct {
    double weight;
    PyObject *element;
} Weighted;

static int
bits_compare_weighted(const void *one, const void *other)
{
    const Weighted *a = one, *b = other;
    if (a->weight != b->weight)
        return a->weight < b->weight ? -1 : 1;
    return slice_compare(slice_of(a->element), slice_of(b->element));
}

/* sort_by_weight(elements, weights): sort a list of bytes in place, by weight and then by value.
   `weights` holds one little-endian double for each element. */
static PyObject *
bits_sort_by_weight(PyObject *Py_UNUSED(module), PyObject *args)
{
    PyObject *list, *weights;
    if (!PyArg_ParseTuple(args, "O!S", &PyList_Type, &list, &weights))
        return NULL;
    size_t count = Py_MIN((size_t)Py_SIZE(list), Py_SIZE(weights) / sizeof(double));
    Weighted *items = PyMem_New(Weighted, count);
    if (items == NULL)
        return PyErr_NoMemory();
    int is_sorted = 1;
    for (size_t at = 0; at < count; at++) {
        uint64_t bits = number_read_uint(py_bytes_data(weights) + at * sizeof bits, sizeof bits, 0);
        memcpy(&items[at].weight, &bits, sizeof bits);
        if (!py_check_bytes("an element", items[at].element = PyList_GET_ITEM(list, at)))
            return PyMem_Free(items), NULL;
        is_sorted &= !at || items[at - 1].weight < items[at].weight;
    }
    if (!is_sorted)
        qsort(items, count, sizeof *items, bits_compare_weighted);
    for (size_t at = 0; at < count; at++)
        PyList_SET_ITEM(list, at, items[at].element);
    PyMem_Free(items);
    Py_RETURN_NONE;
}

static PyMethodDef module_functions[] = {
    PY_METHOD("checksum", bits_checksum, METH_VARARGS),
    PY_METHOD("murmur32", bits_murmur32, METH_FASTCALL),
    PY_METHOD("murmur64", bits_murmur64, METH_FASTCALL),
    PY_METHOD("add_decimals", bits_add_decimals, METH_FASTCALL),
    PY_METHOD("sort_by_weight", bits_sort_by_weight, METH_VARARGS),
    PY_METHOD("combine", bitmap_combine, METH_VARARGS),
    PY_METHOD("count", bitmap_count, METH_VARARGS),
    PY_METHOD("locate", hll_locate, METH_O),
    PY_METHOD("add_dense", hll_add_dense, METH_FASTCALL),
    PY_METHOD("merge_registers", hll_merge_registers, METH_FASTCALL),
    PY_METHOD("count_registers", hll_count_registers, METH_FASTCALL),
    PY_METHOD("read_estimate", hll_read_estimate, METH_O),
    {0},
};

static PyModuleDef module_definition = {
    PyModuleDef_HEAD_INIT,
    .m_name = "sentrio.node.native.bits",
    .m_size = -1,
    .m_methods = module_functions,
};

PyMODINIT_FUNC
PyInit_bits(void)
{
    crc64_init();
    return PyModule_Create(&module_definition);
}
