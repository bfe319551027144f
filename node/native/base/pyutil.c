#include "base/pyutil.h"

int
py_read_ssize_or(PyObject *number, Py_ssize_t fallback, Py_ssize_t *value)
{
    if (py_read_ssize(number, value))
        return 1;
    if (!PyErr_ExceptionMatches(PyExc_OverflowError))
        return 0;
    PyErr_Clear();
    *value = fallback;
    return 1;
}

int
py_check_fraction(double fraction)
{
    if (fraction >= 0 && fraction < 1)
        return 1;
    if (!PyErr_Occurred())
        PyErr_SetString(PyExc_ValueError, "expected a number from 0 to below 1");
    return 0;
}

int
py_list_append_new(PyObject *list, PyObject *item)
{
    int failed = item == NULL || PyList_Append(list, item) < 0;
    Py_XDECREF(item);
    return !failed;
}

PyObject *
py_pair_new(PyObject *first, PyObject *second)
{
    PyObject *pair = first == NULL || second == NULL ? NULL : PyTuple_New(2);
    if (pair == NULL) {
        Py_XDECREF(first);
        Py_XDECREF(second);
        return NULL;
    }
    PyTuple_SET_ITEM(pair, 0, first);
    PyTuple_SET_ITEM(pair, 1, second);
    return pair;
}

PyObject *
py_module_new(PyModuleDef *definition, PyTypeObject *const *types)
{
    PyObject *module = PyModule_Create(definition);
    for (; module != NULL && *types != NULL; types++)
        if (PyModule_AddType(module, *types) < 0)
            Py_CLEAR(module);
    return module;
}
