/* The extension `scanner`: byte-level work that every request needs. It parses the input of clients
   into requests, encodes replies and requests, and computes the slot of a key.

   scanner.pyi documents the functions and names their fallbacks. */

#include "base/platform.h"

#include "base/pyutil.h"
#include "formats/aof_batch.h"
#include "formats/key_slot.h"
#include "formats/resp.h"
#include "net/argument.h"
#include "net/reply_writer.h"
#include "net/request_parser.h"

/* Implement take_requests() and, with five arguments, take_requests_with_ends(). */
static PyObject *
scanner_take_requests(PyObject *Py_UNUSED(module), PyObject *const *args, Py_ssize_t nargs)
{
    if ((nargs != 3 && nargs != 5) || !PyBytes_Check(args[0]) || !PyList_Check(args[2])
        || (nargs == 5 && !PyList_Check(args[3]))) {
        PyErr_SetString(PyExc_TypeError, "take_requests takes bytes, a number and a list");
        return NULL;
    }
    Py_ssize_t max_size = PyLong_AsSsize_t(args[1]);
    Py_ssize_t offset = nargs == 5 ? PyLong_AsSsize_t(args[4]) : 0;
    if (PyErr_Occurred())
        return NULL;
    const unsigned char *data = py_bytes_data(args[0]);
    Py_ssize_t at = 0, end = PyBytes_GET_SIZE(args[0]);
    while (at < end) {
        PyObject *argv = request_parse(data, &at, end, max_size);
        if (argv == NULL)
            break;
        if (!py_list_append_new(args[2], argv)
            || (nargs == 5 && !py_list_append_new(args[3], PyLong_FromSsize_t(offset + at))))
            break;
    }
    return PyErr_Occurred() ? NULL : PyLong_FromSsize_t(at);
}

static PyObject *
scanner_take_batches(PyObject *Py_UNUSED(module), PyObject *const *args, Py_ssize_t nargs)
{
    if (nargs != 5 || !PyBytes_Check(args[0]) || !PyList_Check(args[2]) || !PyList_Check(args[3])) {
        PyErr_SetString(PyExc_TypeError, "take_batches takes bytes, a number and two lists");
        return NULL;
    }
    Py_ssize_t at = PyLong_AsSsize_t(args[1]), offset = PyLong_AsSsize_t(args[4]);
    Py_ssize_t size = PyBytes_GET_SIZE(args[0]), header_bytes = 0, start, end;
    if (PyErr_Occurred())
        return NULL;
    const unsigned char *data = py_bytes_data(args[0]);
    while (at >= 0 && at < size && (end = aof_batch_check(data, at, size, &start))) {
        header_bytes += start - at;
        PyObject *argv;
        for (at = start; at < end && (argv = request_parse(data, &at, end, end)) != NULL;)
            if (!py_list_append_new(args[2], argv)
                || !py_list_append_new(args[3], PyLong_FromSsize_t(offset + at)))
                return NULL;
        if (at < end)
            break;
    }
    return PyErr_Occurred() ? NULL : Py_BuildValue("nn", at, header_bytes);
}

static PyObject *
scanner_encode_request(PyObject *Py_UNUSED(module), PyObject *argv)
{
    if (!PyList_Check(argv)) {
        PyErr_SetString(PyExc_TypeError, "encode_request takes a list");
        return NULL;
    }
    Py_ssize_t count = PyList_GET_SIZE(argv), size = resp_header_size(count);
    for (Py_ssize_t i = 0; i < count; i++) {
        PyObject *argument = PyList_GET_ITEM(argv, i);
        if (!PyBytes_Check(argument) && !PyByteArray_Check(argument)) {
            PyErr_SetString(PyExc_TypeError, "encode_request: expected bytes");
            return NULL;
        }
        if (__builtin_add_overflow(
                size, resp_header_size(Py_SIZE(argument)) + Py_SIZE(argument) + 2, &size))
            return PyErr_NoMemory();
    }
    PyObject *wire = PyBytes_FromStringAndSize(NULL, size);
    if (wire == NULL)
        return NULL;
    unsigned char *to = resp_write_header(py_bytes_data(wire), '*', count);
    for (Py_ssize_t i = 0; i < count; i++) {
        PyObject *argument = PyList_GET_ITEM(argv, i);
        const char *data =
            PyBytes_Check(argument) ? PyBytes_AS_STRING(argument) : PyByteArray_AS_STRING(argument);
        to = resp_write_bulk(to, data, Py_SIZE(argument));
    }
    assert(to == py_bytes_data(wire) + size);
    return wire;
}

static PyObject *
scanner_key_slot(PyObject *Py_UNUSED(module), PyObject *key)
{
    if (!PyBytes_Check(key)) {
        PyErr_SetString(PyExc_TypeError, "key_slot takes bytes");
        return NULL;
    }
    return PyLong_FromLong(key_slot_of(slice_of(key)));
}

static PyMethodDef module_functions[] = {
    PY_METHOD("take_requests", scanner_take_requests, METH_FASTCALL),
    PY_METHOD("take_requests_with_ends", scanner_take_requests, METH_FASTCALL),
    PY_METHOD("take_batches", scanner_take_batches, METH_FASTCALL),
    PY_METHOD("encode_request", scanner_encode_request, METH_O),
    PY_METHOD("encode_plain", reply_encode_plain, METH_FASTCALL),
    PY_METHOD("key_slot", scanner_key_slot, METH_O),
    {0},
};

static PyModuleDef module_definition = {
    PyModuleDef_HEAD_INIT,
    .m_name = "sentrio.node.native.scanner",
    .m_size = -1,
    .m_methods = module_functions,
};

PyMODINIT_FUNC
PyInit_scanner(void)
{
    static PyTypeObject *const types[] = {&argument_type, NULL};
    key_slot_init();
    aof_batch_init();
    return py_module_new(&module_definition, types);
}
