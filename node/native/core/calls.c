#include "core/calls.h"

#define CALLS_CACHE_SIZE 1024

typedef PyObject *(*CallsFast)(PyObject *, PyObject *const *, Py_ssize_t);
typedef PyObject *(*CallsWithKeywords)(PyObject *, PyObject *const *, Py_ssize_t, PyObject *);

static struct {
    PyTypeObject *type;
    PyObject *name, *attribute; /* strong references; `attribute` is NULL if there is none */
} calls_cache[CALLS_CACHE_SIZE];

/* Return a borrowed reference to an attribute of an object's type, or NULL. Only static types
   without an instance dictionary are considered, since their attributes never change. */
static inline PyObject *
calls_find(PyObject *object, PyObject *name)
{
    PyTypeObject *type = Py_TYPE(object);
    if (type->tp_flags & Py_TPFLAGS_HEAPTYPE)
        return NULL;
    size_t at = ((uintptr_t)type ^ (uintptr_t)name) / 16 % CALLS_CACHE_SIZE;
    if (calls_cache[at].type != type || calls_cache[at].name != name) {
        if (type->tp_dictoffset || type->tp_getattro != PyObject_GenericGetAttr)
            return NULL;
        PyObject *attribute = PyObject_GetAttr((PyObject *)type, name);
        if (attribute == NULL)
            PyErr_Clear();
        calls_cache[at].type = type;
        Py_XSETREF(calls_cache[at].name, Py_NewRef(name));
        Py_XSETREF(calls_cache[at].attribute, attribute);
    }
    return calls_cache[at].attribute;
}

/* Call a C method directly if its calling convention suits the arguments, and store its result.
   Return whether the call was made. */
static inline int
calls_try(PyMethodDef *method, PyObject *self, PyObject *const *args, Py_ssize_t nargs,
          PyObject **result)
{
    if (method->ml_flags == METH_FASTCALL)
        *result = ((CallsFast)(void (*)(void))method->ml_meth)(self, args, nargs);
    else if (method->ml_flags == (METH_FASTCALL | METH_KEYWORDS))
        *result = ((CallsWithKeywords)(void (*)(void))method->ml_meth)(self, args, nargs, NULL);
    else if (nargs <= 1 && method->ml_flags == (nargs ? METH_O : METH_NOARGS))
        *result = method->ml_meth(self, nargs ? args[0] : NULL);
    else
        return 0;
    return 1;
}

PyObject *
calls_get_attribute(PyObject *object, PyObject *name)
{
    PyObject *found = calls_find(object, name);
    if (found && (Py_IS_TYPE(found, &PyMemberDescr_Type) || Py_IS_TYPE(found, &PyGetSetDescr_Type)))
        return Py_TYPE(found)->tp_descr_get(found, object, (PyObject *)Py_TYPE(object));
    return PyObject_GetAttr(object, name);
}

PyObject *
calls_call(PyObject *callable, PyObject *const *args, size_t nargsf, PyObject *keywords)
{
    PyCFunctionObject *function = (PyCFunctionObject *)callable;
    PyObject *result;
    if (keywords == NULL && PyCFunction_CheckExact(callable)
        && calls_try(function->m_ml, function->m_self, args, PyVectorcall_NARGS(nargsf), &result))
        return result;
    return PyObject_Vectorcall(callable, args, nargsf, keywords);
}

PyObject *
calls_call_method(PyObject *name, PyObject *const *args, size_t nargsf, PyObject *keywords)
{
    PyObject *found = keywords == NULL ? calls_find(args[0], name) : NULL, *result;
    if (found != NULL && Py_IS_TYPE(found, &PyMethodDescr_Type)
        && calls_try(((PyMethodDescrObject *)found)->d_method, args[0], args + 1,
                     PyVectorcall_NARGS(nargsf) - 1, &result))
        return result;
    return PyObject_VectorcallMethod(name, args, nargsf, keywords);
}
