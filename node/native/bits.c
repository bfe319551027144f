/* The extension `bits`: loops over bits and bytes that are too slow in Python. */

#include "base/platform.h"

#include "base/pyutil.h"
#include "formats/crc64.h"
#include "types/bitmap.h"
#include "types/geohash.h"
#include "types/hyperloglog.h"

/* checksum(data, crc) */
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

static PyMethodDef module_functions[] = {
    PY_METHOD("checksum", bits_checksum, METH_VARARGS),
    PY_METHOD("combine", bitmap_combine, METH_VARARGS),
    PY_METHOD("count", bitmap_count, METH_VARARGS),
    PY_METHOD("find_near", geohash_find_near, METH_FASTCALL),
    PY_METHOD("find_run", hll_find_run, METH_FASTCALL),
    PY_METHOD("locate", hll_locate, METH_O),
    PY_METHOD("add_dense", hll_add_dense, METH_FASTCALL),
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
