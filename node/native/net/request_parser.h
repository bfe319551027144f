/* The fast path for parsing requests: complete RESP arrays of bulk strings in canonical form.

       *<count>\r\n   then, for each argument,   $<size>\r\n<bytes>\r\n

   Anything else, including every error, is left to the parser in protocol/resp.py. */

#ifndef SENTRIO_NET_REQUEST_PARSER_H
#define SENTRIO_NET_REQUEST_PARSER_H

#include "base/platform.h"

/* Parse the request at the offset `*at`, and advance `*at` past it. Return its arguments as a new
   list. Return NULL without an exception if the request is incomplete or unusual, or has an
   argument of more than `max_size` bytes. Return NULL with an exception set if out of memory. */
PyObject *request_parse(const unsigned char *data, Py_ssize_t *at, Py_ssize_t end,
                        Py_ssize_t max_size);

#endif
