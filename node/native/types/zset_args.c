#include "types/zset_args.h"

#include "base/pyutil.h"

FORCE_INLINE int
zset_args_read_scores(PyObject *const *args, Py_ssize_t nargs, int score_count, int has_member,
                      double *scores)
{
    if (nargs != score_count + has_member || (has_member && !PyBytes_Check(args[score_count]))) {
        PyErr_Format(PyExc_TypeError,
                     has_member ? "expected %d scores and a member, which is bytes"
                                : "expected %d scores",
                     score_count);
        return 0;
    }
    for (int at = 0; at < score_count; at++) {
        scores[at] = PyFloat_AsDouble(args[at]);
        if (scores[at] == -1.0 && PyErr_Occurred())
            return 0;
        if (isnan(scores[at])) {
            PyErr_SetString(PyExc_ValueError, "a score must not be NaN");
            return 0;
        }
    }
    return 1;
}

int
zset_args_read_range(size_t total, PyObject *const *args, Py_ssize_t nargs, size_t *start,
                     size_t *stop)
{
    if (nargs != 2) {
        PyErr_SetString(PyExc_TypeError, "expected two ranks");
        return 0;
    }
    Py_ssize_t first, end;
    if (!py_read_ssize(args[0], &first) || !py_read_ssize(args[1], &end))
        return 0;
    *stop = Py_MIN((size_t)Py_MAX(end, 0), total);
    *start = Py_MIN((size_t)Py_MAX(first, 0), *stop);
    return 1;
}

int
zset_args_check_item(PyObject *member, PyObject *score)
{
    if (!py_check_bytes("a member", member))
        return 0;
    if (PyFloat_Check(score) && !isnan(PyFloat_AS_DOUBLE(score)))
        return 1;
    PyErr_SetString(PyExc_ValueError, "a score must be a float other than NaN");
    return 0;
}
