#include "net/request_parser.h"

#define REQUEST_MAX_COUNT_DIGITS 7
#define REQUEST_MAX_SIZE_DIGITS 10
#define REQUEST_MIN_ARGUMENT_BYTES 6 /* "$0\r\n\r\n" */
#define REQUEST_CACHED_NAMES 256
#define REQUEST_MAX_CACHED_NAME_BYTES 16

/* A direct-mapped cache of command names. Reusing the objects saves allocating and hashing them. */
static PyObject *request_names[REQUEST_CACHED_NAMES];

/* Parse the digits before a CRLF, and return the offset after the CRLF. Return -1 if the number is
   incomplete, not canonical, or longer than `max_digits`. Inlining this function halves its
   time. */
static FORCE_INLINE Py_ssize_t
request_parse_number(const unsigned char *data, Py_ssize_t at, Py_ssize_t end, int max_digits,
                     Py_ssize_t *number)
{
    unsigned digit;
    if (end - at < 3 || (digit = data[at] - '0') > 9)
        return -1;
    Py_ssize_t start = at++, value = digit;
    if (data[at] != '\r') { /* Most numbers have one digit. */
        if (!value)
            return -1;
        for (; at < end && (digit = data[at] - '0') <= 9 && at - start <= max_digits; at++)
            value = value * 10 + digit;
        if (at + 1 >= end || data[at] != '\r' || at - start > max_digits)
            return -1;
    }
    *number = value;
    return at + 2;
}

static size_t
request_name_slot(const unsigned char *name, Py_ssize_t size)
{
    assert(size > 0);
    return (name[0] * 31 + name[size - 1] * 7 + name[size / 2] + size) % REQUEST_CACHED_NAMES;
}

/* Return a new reference to a command name as a bytes object, from the cache if possible. On
   failure, return NULL with an exception set. */
static PyObject *
request_intern_name(const unsigned char *name, Py_ssize_t size)
{
    if (size == 0 || size > REQUEST_MAX_CACHED_NAME_BYTES)
        return PyBytes_FromStringAndSize((const char *)name, size);
    PyObject **slot = &request_names[request_name_slot(name, size)];
    if (*slot == NULL || PyBytes_GET_SIZE(*slot) != size
        || memcmp(PyBytes_AS_STRING(*slot), name, size)) {
        PyObject *created = PyBytes_FromStringAndSize((const char *)name, size);
        if (created == NULL)
            return NULL;
        Py_XSETREF(*slot, created);
    }
    return Py_NewRef(*slot);
}

FORCE_INLINE PyObject *
request_parse(const unsigned char *data, Py_ssize_t *at, Py_ssize_t end, Py_ssize_t max_size)
{
    assert(*at >= 0 && *at < end);
    Py_ssize_t count, size, next;
    if (data[*at] != '*'
        || (next = request_parse_number(data, *at + 1, end, REQUEST_MAX_COUNT_DIGITS, &count)) < 0
        || count == 0 || count > (end - next) / REQUEST_MIN_ARGUMENT_BYTES)
        return NULL;
    PyObject *argv = PyList_New(count);
    if (argv == NULL)
        return NULL;
    for (Py_ssize_t i = 0; i < count; i++) {
        Py_ssize_t start =
            next < end && data[next] == '$'
                ? request_parse_number(data, next + 1, end, REQUEST_MAX_SIZE_DIGITS, &size)
                : -1;
        PyObject *argument = NULL;
        if (start >= 0 && size <= max_size && size <= end - start - 2 && data[start + size] == '\r'
            && data[start + size + 1] == '\n')
            argument = i ? PyBytes_FromStringAndSize((const char *)data + start, size)
                         : request_intern_name(data + start, size);
        if (argument == NULL) {
            Py_DECREF(argv);
            return NULL;
        }
        PyList_SET_ITEM(argv, i, argument);
        next = start + size + 2;
    }
    /* A list of bytes cannot form a cycle. Hide it from the garbage collector, which would
       otherwise traverse each of the many requests that a router holds. */
    PyObject_GC_UnTrack(argv);
    *at = next;
    return argv;
}
