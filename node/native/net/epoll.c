#include "net/epoll.h"

#include "base/clock.h"
#include "base/pyutil.h"

#ifdef __linux__

#define EPOLL_MAX_EVENTS 1024
/* If a poll returns at most this many events, the next poll may spin even if the server has been
   mostly idle. */
#define EPOLL_FEW_EVENTS 3
/* A server that works more than it waits may spin this many times longer than `busy_ns`: clients
   that have received many or large replies take longer to send their next requests. */
#define EPOLL_MAX_SPIN_FACTOR 6
#define EPOLL_MAX_SPIN_NS 1000000 /* 1 ms, the shortest timeout of epoll_wait() */
/* The processor is contended if the thread is preempted more often than this in a period. */
#define EPOLL_MAX_PREEMPTIONS 4
#define EPOLL_CONTENTION_PERIOD_NS 10000000
#define EPOLL_MAX_BACKOFF_CALLS 1023

typedef struct {
    PyObject_HEAD
    int fd; /* owned by the caller */
    int last_event_count;
    int calls_to_skip;     /* how many polls go without spinning before it is tried again */
    int backoff;           /* the value of `calls_to_skip` after the last unsuccessful spin */
    long long busy_ns;     /* how long to spin; 0 turns it off */
    long long returned_ns; /* when the last poll returned */
    long long credit_ns;   /* by how much recent work between polls exceeds the time in polls */
    long long period_end_ns;
    long preemptions; /* the thread's preemption count at the start of the current period */
    int is_contended; /* whether the processor was contended in the last period */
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

/* Poll without sleeping until a deadline, and return what epoll_wait() returns. Each spin that
   finds no event in time doubles the number of calls that skip spinning. With this backoff,
   spinning costs little while clients are slow, or cannot run because the server occupies their
   processor. */
static int
epoll_spin(Epoll *self, struct epoll_event *events, long long deadline_ns)
{
    assert(self->calls_to_skip >= 0 && self->backoff <= EPOLL_MAX_BACKOFF_CALLS);
    if (self->calls_to_skip) {
        self->calls_to_skip--;
        return 0;
    }
    int found;
    do {
        found = epoll_wait(self->fd, events, EPOLL_MAX_EVENTS, 0);
    } while (!found && clock_monotonic_ns() < deadline_ns);
    if (found > 0 && clock_monotonic_ns() < deadline_ns) {
        self->backoff /= 2;
    } else {
        self->backoff = Py_MIN(2 * self->backoff + 1, EPOLL_MAX_BACKOFF_CALLS);
        self->calls_to_skip = self->backoff;
    }
    return found;
}

/* Return whether other processes need this thread's processor, so that spinning would delay
   them. */
static int
epoll_is_contended(Epoll *self, long long now)
{
    struct rusage usage;
    if (now >= self->period_end_ns && !getrusage(RUSAGE_THREAD, &usage)) {
        self->is_contended = usage.ru_nivcsw - self->preemptions > EPOLL_MAX_PREEMPTIONS;
        self->preemptions = usage.ru_nivcsw;
        self->period_end_ns = now + EPOLL_CONTENTION_PERIOD_NS;
    }
    return self->is_contended;
}

/* Wait like epoll_wait(), but spin first if that is likely to be faster. */
static int
epoll_wait_adaptively(Epoll *self, struct epoll_event *events, int timeout_ms)
{
    if (!self->busy_ns)
        return epoll_wait(self->fd, events, EPOLL_MAX_EVENTS, timeout_ms);
    long long began = clock_monotonic_ns();
    long long max_spin = epoll_is_contended(self, began)
                             ? 0
                             : Py_MIN(EPOLL_MAX_SPIN_FACTOR * self->busy_ns, EPOLL_MAX_SPIN_NS);
    /* After a poll without events, the caller may have slept elsewhere, so the time since that poll
       does not count as work. */
    long long worked = self->last_event_count ? began - self->returned_ns : 0;
    long long credit = Py_MIN(self->credit_ns + worked, max_spin);
    int found = 0;
    if (timeout_ms && self->last_event_count
        && (self->last_event_count <= EPOLL_FEW_EVENTS || credit >= self->busy_ns))
        found = epoll_spin(self, events, began + Py_MAX(credit, self->busy_ns));
    if (!found)
        found = epoll_wait(self->fd, events, EPOLL_MAX_EVENTS, timeout_ms);
    self->returned_ns = clock_monotonic_ns();
    self->credit_ns = Py_MAX(0, credit - (self->returned_ns - began));
    return found;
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
    found = epoll_wait_adaptively(self, events, (int)timeout_ms);
    Py_END_ALLOW_THREADS
    if (found < 0) {
        if (errno != EINTR)
            return PyErr_SetFromErrno(PyExc_OSError);
        found = 0;
    }
    self->last_event_count = found;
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

static PyMemberDef epoll_members[] = {
    {"busy_ns", T_LONGLONG, offsetof(Epoll, busy_ns), 0, NULL},
    {0},
};

PyTypeObject epoll_type = {
    PyVarObject_HEAD_INIT(NULL, 0)
    .tp_name = "sentrio.node.native.sockets.Epoll",
    .tp_basicsize = sizeof(Epoll),
    .tp_flags = Py_TPFLAGS_DEFAULT,
    .tp_methods = epoll_methods,
    .tp_members = epoll_members,
    .tp_new = epoll_new,
};

#endif
