#include "net/epoll.h"

#include "base/pyutil.h"

#ifdef __linux__

#define EPOLL_MAX_EVENTS 1024

typedef struct {
    PyObject_HEAD
    int fd; /* owned by the caller */
} Epoll;

static PyObject *
epoll_new(PyTypeObject *type, PyObject *args, PyObject *kwargs)
{
    static char *names[] = {"fd", NULL};
    int fd;
    if (!PyArg_ParseTupleAndKeywords(args, kwargs, "i:Epoll", names, &fd))
        return NULL;
    Epoll *self = (Epoll *)type->tp_alloc(type, 0);
    if (self != NULL)
        self->fd = fd;
    return (PyObject *)self;
}

static PyObject *
epoll_poll(Epoll *self, PyObject *argument)
{
    long timeout_ms = PyLong_AsLong(argument);
    if (timeout_ms == -1 && PyErr_Occurred())
        return NULL;
    struct epoll_event events[EPOLL_MAX_EVENTS];
    int found;
    Py_BEGIN_ALLOW_THREADS
    found = epoll_wait(self->fd, events, EPOLL_MAX_EVENTS, (int)timeout_ms);
    Py_END_ALLOW_THREADS
    if (found < 0) {
        if (errno != EINTR)
            return PyErr_SetFromErrno(PyExc_OSError);
        found = 0;
    }
    PyObject *ready = PyList_New(found);
    for (int i = 0; ready != NULL && i < found; i++) {
        PyObject *fd = PyLong_FromLong(events[i].data.fd);
        py_list_fill(&ready, i, py_pair_new(fd, PyLong_FromLong((long)events[i].events)));
    }
    return ready;
}

static PyMethodDef epoll_methods[] = {
    PY_METHOD("poll", epoll_poll, METH_O),
    {0},
};

PyTypeObject epoll_type = {
    PyVarObject_HEAD_INIT(NULL, 0)
    .tp_name = "sentrio.node.native.sockets.Epoll",
    .tp_basicsize = sizeof(Epoll),
    .tp_flags = Py_TPFLAGS_DEFAULT,
    .tp_methods = epoll_methods,
    .tp_new = epoll_new,
};

#endif
