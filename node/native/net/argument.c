#include "net/argument.h"

#include "base/pyutil.h"

typedef struct {
    PyObject_HEAD
    PyObject *bytes;    /* NULL after take() */
    Py_ssize_t missing; /* the bytes still to be received, including the CRLF */
} Argument;

/* Return where the next bytes go. */
static char *
argument_write_position(Argument *self)
{
    assert(self->missing >= 0 && self->missing <= PyBytes_GET_SIZE(self->bytes));
    return PyBytes_AS_STRING(self->bytes) + PyBytes_GET_SIZE(self->bytes) - self->missing;
}

/* Copy up to `size` bytes into the argument, and return how many were copied. */
static Py_ssize_t
argument_fill(Argument *self, const char *data, Py_ssize_t size)
{
    size = Py_MIN(size, self->missing);
    if (size > 0)
        memcpy(argument_write_position(self), data, size);
    self->missing -= size;
    return size;
}

static PyObject *
argument_new(PyTypeObject *type, PyObject *args, PyObject *Py_UNUSED(kwargs))
{
    Py_ssize_t size, start;
    PyObject *data;
    if (!PyArg_ParseTuple(args, "nSn:Argument", &size, &data, &start))
        return NULL;
    if (size < 0 || size > PY_SSIZE_T_MAX / 2 || start < 0 || start > PyBytes_GET_SIZE(data)) {
        PyErr_SetString(PyExc_ValueError, "Argument: the size or the start is out of range");
        return NULL;
    }
    Argument *self = (Argument *)type->tp_alloc(type, 0);
    if (self == NULL)
        return NULL;
    self->missing = size + 2;
    self->bytes = PyBytes_FromStringAndSize(NULL, self->missing);
    if (self->bytes == NULL) {
        Py_DECREF(self);
        return NULL;
    }
    argument_fill(self, PyBytes_AS_STRING(data) + start, PyBytes_GET_SIZE(data) - start);
    return (PyObject *)self;
}

static void
argument_dealloc(Argument *self)
{
    Py_XDECREF(self->bytes);
    Py_TYPE(self)->tp_free(self);
}

/* Return whether take() has not been called yet. Otherwise raise ValueError. */
static int
argument_check_not_taken(Argument *self)
{
    if (self->bytes != NULL)
        return 1;
    PyErr_SetString(PyExc_ValueError, "the argument was taken already");
    return 0;
}

static PyObject *
argument_add(Argument *self, PyObject *data)
{
    if (!PyBytes_Check(data)) {
        PyErr_SetString(PyExc_TypeError, "expected bytes");
        return NULL;
    }
    if (!argument_check_not_taken(self))
        return NULL;
    return PyLong_FromSsize_t(argument_fill(self, PyBytes_AS_STRING(data), PyBytes_GET_SIZE(data)));
}

static PyObject *
argument_advance(Argument *self, PyObject *number)
{
    Py_ssize_t count;
    if (!py_read_ssize(number, &count))
        return NULL;
    if (count < 0 || count > self->missing) {
        PyErr_SetString(PyExc_ValueError, "not so many bytes were missing");
        return NULL;
    }
    self->missing -= count;
    Py_RETURN_NONE;
}

static PyObject *
argument_take(Argument *self, PyObject *Py_UNUSED(ignored))
{
    if (!argument_check_not_taken(self))
        return NULL;
    if (self->missing) {
        PyErr_SetString(PyExc_ValueError, "the argument is incomplete");
        return NULL;
    }
    PyObject *bytes = self->bytes;
    self->bytes = NULL;
    _PyBytes_Resize(&bytes, PyBytes_GET_SIZE(bytes) - 2);
    return bytes;
}

/* Export the part that has not been received yet as a writable buffer. The buffer is only used for
   the duration of one call, so take() cannot invalidate it. */
static int
argument_buffer(Argument *self, Py_buffer *view, int flags)
{
    if (!argument_check_not_taken(self)) {
        view->obj = NULL;
        return -1;
    }
    return PyBuffer_FillInfo(view, (PyObject *)self, argument_write_position(self), self->missing,
                             0, flags);
}

static PyMethodDef argument_methods[] = {
    PY_METHOD("add", argument_add, METH_O),
    PY_METHOD("advance", argument_advance, METH_O),
    PY_METHOD("take", argument_take, METH_NOARGS),
    {0},
};

static PyMemberDef argument_members[] = {
    {"missing", T_PYSSIZET, offsetof(Argument, missing), READONLY, NULL},
    {0},
};

static PyBufferProcs argument_buffers = {(getbufferproc)argument_buffer, NULL};

PyTypeObject argument_type = {
    PyVarObject_HEAD_INIT(NULL, 0)
    .tp_name = "sentrio.node.native.scanner.Argument",
    .tp_basicsize = sizeof(Argument),
    .tp_flags = Py_TPFLAGS_DEFAULT,
    .tp_new = argument_new,
    .tp_dealloc = (destructor)argument_dealloc,
    .tp_methods = argument_methods,
    .tp_members = argument_members,
    .tp_as_buffer = &argument_buffers,
};
