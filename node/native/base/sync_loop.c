#include "base/sync_loop.h"

#include <errno.h>
#include <signal.h>
#include <unistd.h>

#ifdef __linux__

PyObject *
sync_loop_serve(PyObject *Py_UNUSED(module), PyObject *args)
{
    int requests, results, file;
    if (!PyArg_ParseTuple(args, "ii:serve_syncs", &requests, &results))
        return NULL;
    Py_BEGIN_ALLOW_THREADS
    sigset_t all;
    sigfillset(&all);
    pthread_sigmask(SIG_SETMASK, &all, NULL); /* No signal may interrupt the calls below. */
    /* A pipe never splits such short messages. */
    while (read(requests, &file, sizeof file) > 0) {
        int error = fdatasync(file) ? errno : 0;
        if (write(results, &error, sizeof error) < 0)
            break;
    }
    Py_END_ALLOW_THREADS
    Py_RETURN_NONE;
}

#endif
