/* The fast path for encoding replies: arrays of strings, numbers, nulls and nested arrays. */

#ifndef SENTRIO_NET_REPLY_WRITER_H
#define SENTRIO_NET_REPLY_WRITER_H

#include "base/platform.h"

/* encode_plain(kind, items, protocol), which resp.py documents. */
PyObject *reply_encode_plain(PyObject *module, PyObject *const *args, Py_ssize_t nargs);

#endif
