#include "net/reply_writer.h"

#include "base/number.h"
#include "base/pyutil.h"
#include "formats/resp.h"

#define REPLY_MAX_DEPTH 8

/* Write a double as format_double() in number.py does, if it is whole or has at most six decimals.
   Return the size of the output, or 0 for any other double. `to` must have space for
   NUMBER_MAX_DOUBLE_BYTES. */
static size_t
reply_format_double(unsigned char *to, double value)
{
    int64_t number;
    if (number_is_integer(value, &number))
        return number_write_int(to, number) - to;
    if (!(fabs(value) < 4e9) || !(number = fabs(value) * 1e6 + 0.5) || number / 1e6 != fabs(value))
        return 0;
    *to = '-';
    unsigned char *point = number_write_int(to + (value < 0), number / 1000000);
    unsigned char *end = number_write_int(point, 1000000 + number % 1000000);
    *point = '.'; /* Overwrite the 1 that was added to keep the fraction's leading zeros. */
    while (end[-1] == '0')
        end--;
    return end - to;
}

/* Return the size of a list in RESP, or -1 if it has an item that the fast path cannot encode. */
static Py_ssize_t
reply_measure(PyObject *items, int is_resp3, int depth)
{
    Py_ssize_t size = resp_header_size(PyList_GET_SIZE(items));
    for (Py_ssize_t i = 0; i < PyList_GET_SIZE(items); i++) {
        PyObject *item = PyList_GET_ITEM(items, i);
        Py_ssize_t more = -1;
        if (PyBytes_CheckExact(item)) {
            more = resp_header_size(Py_SIZE(item)) + Py_SIZE(item) + 2;
        } else if (PyLong_CheckExact(item)) {
            int overflow;
            int64_t number = PyLong_AsLongLongAndOverflow(item, &overflow);
            if (!overflow)
                more =
                    number < 0 ? resp_header_size(-(uint64_t)number) + 1 : resp_header_size(number);
        } else if (PyFloat_CheckExact(item)) {
            unsigned char text[NUMBER_MAX_DOUBLE_BYTES];
            size_t length = reply_format_double(text, PyFloat_AS_DOUBLE(item));
            if (length)
                more = (is_resp3 ? 1 : resp_header_size(length)) + length + 2;
        } else if (item == Py_None) {
            more = is_resp3 ? 3 : 5;
        } else if (PyList_CheckExact(item) && depth < REPLY_MAX_DEPTH) {
            more = reply_measure(item, is_resp3, depth + 1);
        }
        if (more < 0 || __builtin_add_overflow(size, more, &size))
            return -1;
    }
    return size;
}

/* Write the items of a list that reply_measure() has accepted. Return the end of the output. */
static unsigned char *
reply_write_items(unsigned char *to, PyObject *items, int is_resp3)
{
    for (Py_ssize_t i = 0; i < PyList_GET_SIZE(items); i++) {
        PyObject *item = PyList_GET_ITEM(items, i);
        if (PyBytes_CheckExact(item)) {
            to = resp_write_bulk(to, PyBytes_AS_STRING(item), Py_SIZE(item));
        } else if (PyList_CheckExact(item)) {
            to = resp_write_header(to, '*', PyList_GET_SIZE(item));
            to = reply_write_items(to, item, is_resp3);
        } else if (PyFloat_CheckExact(item)) {
            unsigned char text[NUMBER_MAX_DOUBLE_BYTES];
            size_t length = reply_format_double(text, PyFloat_AS_DOUBLE(item));
            if (is_resp3)
                *to++ = ',';
            else
                to = resp_write_header(to, '$', length);
            memcpy(to, text, length);
            memcpy(to + length, "\r\n", 2);
            to += length + 2;
        } else {
            int overflow;
            *to++ = item != Py_None ? ':' : is_resp3 ? '_' : '$';
            if (item != Py_None)
                to = number_write_int(to, PyLong_AsLongLongAndOverflow(item, &overflow));
            else if (!is_resp3)
                to = number_write_int(to, -1);
            *to++ = '\r';
            *to++ = '\n';
        }
    }
    return to;
}

PyObject *
reply_encode_plain(PyObject *Py_UNUSED(module), PyObject *const *args, Py_ssize_t nargs)
{
    Py_ssize_t kind, protocol;
    if (!py_check_nargs(nargs, 3) || !py_read_ssize(args[0], &kind)
        || !py_read_ssize(args[2], &protocol))
        return NULL;
    PyObject *items = args[1];
    Py_ssize_t size = PyList_CheckExact(items) ? reply_measure(items, protocol == 3, 1) : -1;
    if (size < 0)
        Py_RETURN_NONE;
    Py_ssize_t count = PyList_GET_SIZE(items), shown = kind == '%' ? count / 2 : count;
    size += resp_header_size(shown) - resp_header_size(count);
    PyObject *wire = PyBytes_FromStringAndSize(NULL, size);
    if (wire == NULL)
        return NULL;
    unsigned char *end = resp_write_header(py_bytes_data(wire), kind, shown);
    end = reply_write_items(end, items, protocol == 3);
    assert(end == py_bytes_data(wire) + size);
    return wire;
}
