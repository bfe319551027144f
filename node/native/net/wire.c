#include "net/wire.h"

#include <errno.h>
#include <sys/socket.h>
#include <sys/uio.h>

#include "base/pyutil.h"

#ifndef MSG_NOSIGNAL
#define MSG_NOSIGNAL 0 /* Not needed: Python ignores SIGPIPE. */
#endif

#define WIRE_BUFFER_BYTES (64 * 1024)
#define WIRE_MAX_IOVECS 64 /* the limit for one call of sendmsg() */

static char wire_buffer[WIRE_BUFFER_BYTES]; /* protected by the GIL */

typedef struct {
    PyObject_HEAD
    int fd; /* owned by the socket object */
} Wire;

static PyObject *
wire_new(PyTypeObject *type, PyObject *args, PyObject *kwargs)
{
    static char *names[] = {"sock", NULL};
    PyObject *sock;
    if (!PyArg_ParseTupleAndKeywords(args, kwargs, "O:Wire", names, &sock))
        return NULL;
    int fd = PyObject_AsFileDescriptor(sock);
    if (fd < 0)
        return NULL;
    Wire *wire = (Wire *)type->tp_alloc(type, 0);
    if (wire != NULL)
        wire->fd = fd;
    return (PyObject *)wire;
}

static PyObject *
wire_receive(Wire *wire, PyObject *argument)
{
    Py_ssize_t size;
    if (!py_read_ssize(argument, &size))
        return NULL;
    if (size <= 0) {
        PyErr_SetString(PyExc_ValueError, "Wire.receive: size must be at least 1");
        return NULL;
    }
    if (size <= WIRE_BUFFER_BYTES) {
        ssize_t count = recv(wire->fd, wire_buffer, (size_t)size, MSG_DONTWAIT);
        if (count < 0)
            return PyErr_SetFromErrno(PyExc_OSError);
        return PyBytes_FromStringAndSize(wire_buffer, count);
    }
    PyObject *data = PyBytes_FromStringAndSize(NULL, size);
    if (data == NULL)
        return NULL;
    ssize_t count = recv(wire->fd, PyBytes_AS_STRING(data), (size_t)size, MSG_DONTWAIT);
    if (count < 0) {
        PyErr_SetFromErrno(PyExc_OSError);
        Py_DECREF(data);
        return NULL;
    }
    if (count < size)
        _PyBytes_Resize(&data, count);
    return data;
}

static PyObject *
wire_fill(Wire *wire, PyObject *const *args, Py_ssize_t nargs)
{
    if (nargs != 2) {
        PyErr_SetString(PyExc_TypeError, "Wire.fill takes a buffer and a size");
        return NULL;
    }
    Py_ssize_t max_size;
    if (!py_read_ssize(args[1], &max_size))
        return NULL;
    Py_buffer view;
    if (PyObject_GetBuffer(args[0], &view, PyBUF_WRITABLE) < 0)
        return NULL;
    ssize_t size =
        recv(wire->fd, view.buf, (size_t)Py_MAX(0, Py_MIN(max_size, view.len)), MSG_DONTWAIT);
    int error = errno;
    PyBuffer_Release(&view);
    errno = error;
    return size < 0 ? PyErr_SetFromErrno(PyExc_OSError) : PyLong_FromSsize_t(size);
}

static PyObject *
wire_get_can_fill(Wire *Py_UNUSED(wire), void *Py_UNUSED(closure))
{
    Py_RETURN_TRUE;
}

static PyObject *
wire_send(Wire *wire, PyObject *data)
{
    ssize_t count;
    if (PyBytes_CheckExact(data)) {
        count = send(wire->fd, PyBytes_AS_STRING(data), (size_t)PyBytes_GET_SIZE(data),
                     MSG_DONTWAIT | MSG_NOSIGNAL);
    } else {
        Py_buffer view;
        if (PyObject_GetBuffer(data, &view, PyBUF_SIMPLE) < 0)
            return NULL;
        count = send(wire->fd, view.buf, (size_t)view.len, MSG_DONTWAIT | MSG_NOSIGNAL);
        int error = errno;
        PyBuffer_Release(&view);
        errno = error;
    }
    if (count < 0)
        return PyErr_SetFromErrno(PyExc_OSError);
    return PyLong_FromSsize_t(count);
}

static PyObject *
wire_gather(Wire *wire, PyObject *chunks)
{
    if (!PyList_Check(chunks)) {
        PyErr_SetString(PyExc_TypeError, "Wire.gather: expected a list");
        return NULL;
    }
    struct iovec iovecs[WIRE_MAX_IOVECS];
    Py_ssize_t sent = 0;
    for (Py_ssize_t at = 0; at < PyList_GET_SIZE(chunks);) {
        struct msghdr message = {.msg_iov = iovecs};
        ssize_t size = 0;
        for (; at < PyList_GET_SIZE(chunks) && message.msg_iovlen < WIRE_MAX_IOVECS; at++) {
            PyObject *chunk = PyList_GET_ITEM(chunks, at);
            if (!PyBytes_CheckExact(chunk)) {
                PyErr_SetString(PyExc_TypeError, "Wire.gather: expected bytes");
                return NULL;
            }
            struct iovec iovec = {PyBytes_AS_STRING(chunk), (size_t)PyBytes_GET_SIZE(chunk)};
            iovecs[message.msg_iovlen++] = iovec;
            size += PyBytes_GET_SIZE(chunk);
        }
        ssize_t count = sendmsg(wire->fd, &message, MSG_DONTWAIT | MSG_NOSIGNAL);
        if (count < 0 && !sent)
            return PyErr_SetFromErrno(PyExc_OSError);
        sent += Py_MAX(count, 0);
        if (count < size)
            break; /* If sending failed, the next call reports the error. */
    }
    return PyLong_FromSsize_t(sent);
}

static PyMethodDef wire_methods[] = {
    PY_METHOD("receive", wire_receive, METH_O),
    PY_METHOD("fill", wire_fill, METH_FASTCALL),
    PY_METHOD("send", wire_send, METH_O),
    PY_METHOD("gather", wire_gather, METH_O),
    {0},
};

static PyGetSetDef wire_getters[] = {
    PY_GETTER("can_fill", wire_get_can_fill),
    {0},
};

PyTypeObject wire_type = {
    PyVarObject_HEAD_INIT(NULL, 0)
    .tp_name = "sentrio.node.native.sockets.Wire",
    .tp_basicsize = sizeof(Wire),
    .tp_flags = Py_TPFLAGS_DEFAULT,
    .tp_methods = wire_methods,
    .tp_getset = wire_getters,
    .tp_new = wire_new,
};
