#include "base/cow.h"

int cow_is_child;

PyObject *
cow_enter_child(PyObject *Py_UNUSED(module), PyObject *Py_UNUSED(ignored))
{
    cow_is_child = 1;
    Py_RETURN_NONE;
}
