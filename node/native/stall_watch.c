/* The extension `stall_watch`: a thread that notices when the server's main thread is stalled.
   system/stall_watch.py documents it and has the fallback.

   A long command never releases the GIL, so this thread never calls into Python. Between `start`
   and `stop` it reads only the atomic fields of its StallWatch, and the fields that `start` has
   set. */

#include "base/platform.h"

#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <spawn.h>
#include <stdatomic.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

#include "base/pyutil.h"

/* The sampling parameters have the same values as in system/stall_watch.py. */
#define STALL_SAMPLE_MS 200
#define STALL_MIN_CPU_MS 100
#define STALL_MAX_IDLE_SAMPLES 6
#define STALL_LINGER_SAMPLES 300

#define STALL_MAX_WORDS 8

extern char **environ;

typedef struct {
    PyObject_HEAD
    atomic_llong progress, stream, index;
    pid_t owner; /* the process in which the thread runs, or 0 if there is no thread */
    pthread_t thread;
    int stop_pipe[2];
    /* The command line of the process that reports stalls: a tuple of bytes that `words` points
       into. */
    PyObject *command;
    PyObject *greeting;
    char *words[STALL_MAX_WORDS + 1];
    /* Only the watching thread uses the following fields. */
    pid_t reporter; /* the process that reports stalls, or 0 if it is not running */
    int reporter_input;
} StallWatch;

static int
stall_open_pipe(int ends[2])
{
    if (pipe(ends) < 0)
        return 0;
    fcntl(ends[0], F_SETFD, FD_CLOEXEC);
    fcntl(ends[1], F_SETFD, FD_CLOEXEC);
    fcntl(ends[1], F_SETFL, O_NONBLOCK);
    return 1;
}

static long long
stall_read_cpu_ms(void)
{
    struct timespec used;
    clock_gettime(CLOCK_PROCESS_CPUTIME_ID, &used);
    return used.tv_sec * 1000LL + used.tv_nsec / 1000000;
}

static void
stall_end_reporter(StallWatch *watch)
{
    if (watch->reporter) {
        close(watch->reporter_input);
        kill(watch->reporter, SIGKILL);
        waitpid(watch->reporter, NULL, 0);
        watch->reporter = 0;
    }
}

/* Write to the process that reports stalls. If it has exited or stopped reading, kill it, so that a
   new one is started the next time that a stall is detected. */
static void
stall_write(StallWatch *watch, const char *data, Py_ssize_t size)
{
    if (watch->reporter && write(watch->reporter_input, data, (size_t)size) != size)
        stall_end_reporter(watch);
}

static void
stall_start_reporter(StallWatch *watch)
{
    int ends[2];
    if (!stall_open_pipe(ends))
        return;
    posix_spawn_file_actions_t actions;
    posix_spawn_file_actions_init(&actions);
    posix_spawn_file_actions_adddup2(&actions, ends[0], STDIN_FILENO);
    /* The reporter inherits this thread's blocked signals, and exits when its input is closed. */
    if (posix_spawn(&watch->reporter, watch->words[0], &actions, NULL, watch->words, environ)) {
        watch->reporter = 0;
        close(ends[1]);
    }
    posix_spawn_file_actions_destroy(&actions);
    close(ends[0]);
    watch->reporter_input = ends[1];
    stall_write(watch, PyBytes_AS_STRING(watch->greeting), PyBytes_GET_SIZE(watch->greeting));
}

static void *
stall_run(void *argument)
{
    StallWatch *watch = argument;
    struct pollfd stop = {.fd = watch->stop_pipe[0], .events = POLLIN};
    long long progress = -1, cpu_before_ms = 0, samples = 0, calm_samples = 0;
    while (poll(&stop, 1, STALL_SAMPLE_MS) <= 0) {
        long long current = watch->progress, stream = watch->stream, index = watch->index;
        long long cpu_ms = stall_read_cpu_ms();
        samples++;
        if (current != progress) {
            progress = current;
            cpu_before_ms = cpu_ms;
            samples = 0;
        }
        cpu_ms -= cpu_before_ms;
        if (samples && (stream || cpu_ms >= STALL_MIN_CPU_MS || samples > STALL_MAX_IDLE_SAMPLES)) {
            calm_samples = 0;
            if (!watch->reporter)
                stall_start_reporter(watch);
            char line[100];
            int size = snprintf(line, sizeof line, "%lld %lld %lld %lld\n",
                                samples * STALL_SAMPLE_MS, cpu_ms, stream, index);
            stall_write(watch, line, size);
        } else if (++calm_samples == STALL_LINGER_SAMPLES) {
            stall_end_reporter(watch);
        }
    }
    stall_end_reporter(watch);
    return NULL;
}

static PyObject *
stall_stop(StallWatch *watch, PyObject *Py_UNUSED(nothing))
{
    if (watch->owner == getpid()) {
        /* Wake the thread by writing to the pipe. Closing the pipe would not work while a forked
           child has it open. */
        if (write(watch->stop_pipe[1], "!", 1) == 1)
            pthread_join(watch->thread, NULL);
        close(watch->stop_pipe[0]);
        close(watch->stop_pipe[1]);
    }
    watch->owner = 0;
    Py_CLEAR(watch->command);
    Py_CLEAR(watch->greeting);
    Py_RETURN_NONE;
}

static PyObject *
stall_start(StallWatch *watch, PyObject *args)
{
    PyObject *command, *greeting;
    if (!PyArg_ParseTuple(args, "O!S:start", &PyTuple_Type, &command, &greeting))
        return NULL;
    Py_ssize_t count = PyTuple_GET_SIZE(command);
    if (count < 1 || count > STALL_MAX_WORDS)
        return PyErr_Format(PyExc_ValueError, "start: expected 1 to %d words", STALL_MAX_WORDS);
    Py_DECREF(stall_stop(watch, NULL));
    for (Py_ssize_t at = 0; at < count; at++) {
        if (PyBytes_AsStringAndSize(PyTuple_GET_ITEM(command, at), &watch->words[at], NULL) < 0)
            return NULL;
    }
    watch->words[count] = NULL;
    watch->command = Py_NewRef(command);
    watch->greeting = Py_NewRef(greeting);
    if (!stall_open_pipe(watch->stop_pipe))
        return PyErr_SetFromErrno(PyExc_OSError);
    sigset_t all, before;
    sigfillset(&all);
    /* Block all signals in the new thread, because they must interrupt the server's thread. */
    pthread_sigmask(SIG_SETMASK, &all, &before);
    int error = pthread_create(&watch->thread, NULL, stall_run, watch);
    pthread_sigmask(SIG_SETMASK, &before, NULL);
    if (error) {
        close(watch->stop_pipe[0]);
        close(watch->stop_pipe[1]);
        errno = error;
        return PyErr_SetFromErrno(PyExc_OSError);
    }
    watch->owner = getpid();
    Py_RETURN_NONE;
}

static PyObject *
stall_note_progress(StallWatch *watch, PyObject *Py_UNUSED(nothing))
{
    atomic_fetch_add_explicit(&watch->progress, 1, memory_order_relaxed);
    Py_RETURN_NONE;
}

static PyObject *
stall_mark(StallWatch *watch, PyObject *const *args, Py_ssize_t nargs)
{
    int64_t stream, index;
    if (!py_check_nargs(nargs, 2) || !py_read_int64(args[0], &stream)
        || !py_read_int64(args[1], &index))
        return NULL;
    atomic_store_explicit(&watch->stream, stream, memory_order_relaxed);
    atomic_store_explicit(&watch->index, index, memory_order_relaxed);
    Py_RETURN_NONE;
}

static void
stall_dealloc(StallWatch *watch)
{
    Py_DECREF(stall_stop(watch, NULL));
    Py_TYPE(watch)->tp_free(watch);
}

static PyMethodDef stall_methods[] = {
    PY_METHOD("start", stall_start, METH_VARARGS),
    PY_METHOD("stop", stall_stop, METH_NOARGS),
    PY_METHOD("note_progress", stall_note_progress, METH_NOARGS),
    PY_METHOD("mark", stall_mark, METH_FASTCALL),
    {0},
};

static PyTypeObject stall_watch_type = {
    PyVarObject_HEAD_INIT(NULL, 0)
    .tp_name = "sentrio.node.native.stall_watch.StallWatch",
    .tp_basicsize = sizeof(StallWatch),
    .tp_flags = Py_TPFLAGS_DEFAULT,
    .tp_methods = stall_methods,
    .tp_new = PyType_GenericNew,
    .tp_dealloc = (destructor)stall_dealloc,
};

static PyModuleDef module_definition = {
    PyModuleDef_HEAD_INIT,
    .m_name = "sentrio.node.native.stall_watch",
    .m_size = -1,
};

PyMODINIT_FUNC
PyInit_stall_watch(void)
{
    static PyTypeObject *const types[] = {&stall_watch_type, NULL};
    return py_module_new(&module_definition, types);
}
