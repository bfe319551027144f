/* Fast versions of the system calls that the hub makes for every request: recv, send, epoll_wait.

   Python's socket.recv, socket.send and epoll.poll compute timeouts, allocate memory for the
   largest possible result, and release the interpreter's lock. For a request of a few bytes, that
   costs more than its execution. Here timeouts are whole milliseconds, and data is read into a
   static buffer until their length is known. Only epoll_wait releases the lock, and the hub calls
   it between any two batches, so other threads get their turn.

   sockets.pyi describes the interface. Without this module, wire.py and poller.py use Python's own
   calls. */

#define PY_SSIZE_T_CLEAN
#include <Python.h>
#include <structmember.h>

#include <errno.h>
#include <sys/socket.h>
#include <sys/uio.h>

#ifdef __linux__
#include <sys/epoll.h>
#include <sys/resource.h>
#include <time.h>
#endif

#ifndef MSG_NOSIGNAL
#define MSG_NOSIGNAL 0 /* Not needed: Python ignores SIGPIPE. */
#endif

#define BUFFER_SIZE (16 * 1024)
#define MOST_EVENTS 1024
#define MOST_PARTS 64 /* that one call sends */

/* Protected by the interpreter's lock. */
static char buffer[BUFFER_SIZE];

typedef struct {
    PyObject_HEAD
    int fd;
} Wire;

static PyObject *
wire_new(PyTypeObject *type, PyObject *arguments, PyObject *keywords)
{
    static char *names[] = {"sock", NULL};
    PyObject *sock;
    if (!PyArg_ParseTupleAndKeywords(arguments, keywords, "O:Wire", names, &sock))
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
    Py_ssize_t size = PyLong_AsSsize_t(argument);
    if (size == -1 && PyErr_Occurred())
        return NULL;
    if (size <= 0) {
        PyErr_SetString(PyExc_ValueError, "Wire.receive: size must be at least 1");
        return NULL;
    }
    if (size <= BUFFER_SIZE) {
        ssize_t count = recv(wire->fd, buffer, (size_t)size, MSG_DONTWAIT);
        if (count < 0)
            return PyErr_SetFromErrno(PyExc_OSError);
        return PyBytes_FromStringAndSize(buffer, count);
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
wire_fill(Wire *wire, PyObject *const *arguments, Py_ssize_t count)
{
    if (count != 2) {
        PyErr_SetString(PyExc_TypeError, "Wire.fill takes a buffer and a size");
        return NULL;
    }
    Py_ssize_t most = PyLong_AsSsize_t(arguments[1]);
    if (most == -1 && PyErr_Occurred())
        return NULL;
    Py_buffer view;
    if (PyObject_GetBuffer(arguments[0], &view, PyBUF_WRITABLE) < 0)
        return NULL;
    ssize_t size =
        recv(wire->fd, view.buf, (size_t)Py_MAX(0, Py_MIN(most, view.len)), MSG_DONTWAIT);
    int error = errno;
    PyBuffer_Release(&view);
    errno = error;
    return size < 0 ? PyErr_SetFromErrno(PyExc_OSError) : PyLong_FromSsize_t(size);
}

static PyObject *
wire_get_can_fill(Wire *wire, void *closure)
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
wire_gather(Wire *wire, PyObject *parts)
{
    if (!PyList_Check(parts)) {
        PyErr_SetString(PyExc_TypeError, "Wire.gather: expected a list");
        return NULL;
    }
    struct iovec pieces[MOST_PARTS];
    Py_ssize_t sent = 0;
    for (Py_ssize_t at = 0; at < PyList_GET_SIZE(parts);) {
        struct msghdr message = {.msg_iov = pieces};
        ssize_t size = 0;
        for (; at < PyList_GET_SIZE(parts) && message.msg_iovlen < MOST_PARTS; at++) {
            PyObject *part = PyList_GET_ITEM(parts, at);
            if (!PyBytes_CheckExact(part)) {
                PyErr_SetString(PyExc_TypeError, "Wire.gather: expected bytes");
                return NULL;
            }
            struct iovec piece = {PyBytes_AS_STRING(part), (size_t)PyBytes_GET_SIZE(part)};
            pieces[message.msg_iovlen++] = piece;
            size += PyBytes_GET_SIZE(part);
        }
        ssize_t count = sendmsg(wire->fd, &message, MSG_DONTWAIT | MSG_NOSIGNAL);
        if (count < 0 && !sent)
            return PyErr_SetFromErrno(PyExc_OSError);
        sent += Py_MAX(count, 0);
        if (count < size)
            break; /* The next call reports an error. */
    }
    return PyLong_FromSsize_t(sent);
}

static PyMethodDef wire_methods[] = {
    {"receive", (PyCFunction)wire_receive, METH_O, NULL},
    {"fill", (PyCFunction)(void (*)(void))wire_fill, METH_FASTCALL, NULL},
    {"send", (PyCFunction)wire_send, METH_O, NULL},
    {"gather", (PyCFunction)wire_gather, METH_O, NULL},
    {NULL, NULL, 0, NULL},
};

static PyGetSetDef wire_getters[] = {
    {"can_fill", (getter)wire_get_can_fill},
    {NULL},
};

static PyTypeObject wire_type = {
    PyVarObject_HEAD_INIT(NULL, 0)
    .tp_name = "sentrio.node.native.sockets.Wire",
    .tp_basicsize = sizeof(Wire),
    .tp_flags = Py_TPFLAGS_DEFAULT,
    .tp_methods = wire_methods,
    .tp_getset = wire_getters,
    .tp_new = wire_new,
};

#ifdef __linux__

/* A wait that finds this many sockets or fewer may be followed by busy polling, however little the
   server has worked. */
#define FEW_EVENTS 3
/* A server that works more than it waits may poll so many times as long: clients that have received
   many or large replies need longer for their next requests. */
#define LONGER 6
/* No busy polling takes longer than the shortest wait. */
#define LONGEST_NS 1000000
/* The processor is contested if other processes have taken it more often than this in a period. */
#define PERIOD_NS 10000000
#define FEW_PREEMPTIONS 4
/* After this many waits at most, busy polling is tried again. */
#define LONGEST_REST 1023

typedef struct {
    PyObject_HEAD
    int fd;
    int found; /* by the last call */
    int rest;  /* calls until busy polling is tried again */
    int pause; /* the value of `rest` after the last failure */
    long long busy_ns;
    long long returned_ns; /* when the last call ended */
    long long earned_ns;   /* by how much the recent work between calls exceeds the time in them */
    long long period_end_ns;
    long preemptions; /* of this thread, before the current period */
    int contested;    /* in the last period */
} Epoll;

static PyObject *
epoll_new(PyTypeObject *type, PyObject *arguments, PyObject *keywords)
{
    static char *names[] = {"fd", NULL};
    int fd;
    if (!PyArg_ParseTupleAndKeywords(arguments, keywords, "i:Epoll", names, &fd))
        return NULL;
    Epoll *self = (Epoll *)type->tp_alloc(type, 0);
    if (self != NULL)
        self->fd = fd;
    return (PyObject *)self;
}

static long long
read_clock(void)
{
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000000000LL + now.tv_nsec;
}

/* Poll until a time, which is shorter than sleeping and waking if the next request comes that soon.
   Every time that it does not, busy polling rests for twice as many calls. So it costs little while
   clients take longer, or cannot run because the server occupies their processor. */
static int
poll_busily(Epoll *self, struct epoll_event *events, long long until)
{
    if (self->rest) {
        self->rest--;
        return 0;
    }
    int found;
    do {
        found = epoll_wait(self->fd, events, MOST_EVENTS, 0);
    } while (!found && read_clock() < until);
    if (found > 0 && read_clock() < until) {
        self->pause /= 2;
    } else {
        self->pause = Py_MIN(2 * self->pause + 1, LONGEST_REST);
        self->rest = self->pause;
    }
    return found;
}

/* Return whether other processes need this thread's processor, so that polling delays their work.
 */
static int
is_contested(Epoll *self, long long now)
{
    struct rusage usage;
    if (now >= self->period_end_ns && !getrusage(RUSAGE_THREAD, &usage)) {
        self->contested = usage.ru_nivcsw - self->preemptions > FEW_PREEMPTIONS;
        self->preemptions = usage.ru_nivcsw;
        self->period_end_ns = now + PERIOD_NS;
    }
    return self->contested;
}

/* Wait like epoll_wait, at first by busy polling if that is likely to be faster. */
static int
wait_for_events(Epoll *self, struct epoll_event *events, int milliseconds)
{
    if (!self->busy_ns)
        return epoll_wait(self->fd, events, MOST_EVENTS, milliseconds);
    long long began = read_clock();
    long long most = is_contested(self, began) ? 0 : Py_MIN(LONGER * self->busy_ns, LONGEST_NS);
    /* After a call without events, the caller may have slept elsewhere. */
    long long worked = self->found ? began - self->returned_ns : 0;
    long long earned = Py_MIN(self->earned_ns + worked, most);
    int found = 0;
    if (milliseconds && self->found && (self->found <= FEW_EVENTS || earned >= self->busy_ns))
        found = poll_busily(self, events, began + Py_MAX(earned, self->busy_ns));
    if (!found)
        found = epoll_wait(self->fd, events, MOST_EVENTS, milliseconds);
    self->returned_ns = read_clock();
    self->earned_ns = Py_MAX(0, earned - (self->returned_ns - began));
    return found;
}

static PyObject *
epoll_poll(Epoll *self, PyObject *argument)
{
    long milliseconds = PyLong_AsLong(argument);
    if (milliseconds == -1 && PyErr_Occurred())
        return NULL;
    struct epoll_event events[MOST_EVENTS];
    int found;
    Py_BEGIN_ALLOW_THREADS
    found = wait_for_events(self, events, (int)milliseconds);
    Py_END_ALLOW_THREADS
    if (found < 0) {
        if (errno != EINTR)
            return PyErr_SetFromErrno(PyExc_OSError);
        found = 0;
    }
    self->found = found;
    PyObject *ready = PyList_New(found);
    if (ready == NULL)
        return NULL;
    for (int i = 0; i < found; i++) {
        PyObject *event = PyTuple_New(2);
        if (event == NULL) {
            Py_DECREF(ready);
            return NULL;
        }
        PyList_SET_ITEM(ready, i, event);
        PyObject *descriptor = PyLong_FromLong(events[i].data.fd);
        PyObject *kinds = PyLong_FromLong((long)events[i].events);
        PyTuple_SET_ITEM(event, 0, descriptor);
        PyTuple_SET_ITEM(event, 1, kinds);
        if (descriptor == NULL || kinds == NULL) {
            Py_DECREF(ready);
            return NULL;
        }
    }
    return ready;
}

static PyMethodDef epoll_methods[] = {
    {"poll", (PyCFunction)epoll_poll, METH_O, NULL},
    {NULL, NULL, 0, NULL},
};

static PyMemberDef epoll_members[] = {
    {"busy_ns", T_LONGLONG, offsetof(Epoll, busy_ns), 0, NULL},
    {NULL},
};

static PyTypeObject epoll_type = {
    PyVarObject_HEAD_INIT(NULL, 0)
    .tp_name = "sentrio.node.native.sockets.Epoll",
    .tp_basicsize = sizeof(Epoll),
    .tp_flags = Py_TPFLAGS_DEFAULT,
    .tp_methods = epoll_methods,
    .tp_members = epoll_members,
    .tp_new = epoll_new,
};

#endif

static struct PyModuleDef definition = {
    PyModuleDef_HEAD_INIT,
    .m_name = "sentrio.node.native.sockets",
    .m_size = -1,
};

PyMODINIT_FUNC
PyInit_sockets(void)
{
    if (PyType_Ready(&wire_type) < 0)
        return NULL;
    PyObject *module = PyModule_Create(&definition);
    if (module == NULL)
        return NULL;
    if (PyModule_AddObjectRef(module, "Wire", (PyObject *)&wire_type) < 0) {
        Py_DECREF(module);
        return NULL;
    }
#ifdef __linux__
    if (PyType_Ready(&epoll_type) < 0
        || PyModule_AddObjectRef(module, "Epoll", (PyObject *)&epoll_type) < 0) {
        Py_DECREF(module);
        return NULL;
    }
#endif
    return module;
}
