/* The work on the bytes of every request: splitting what clients send, encoding a request again for
   the command log or another server, and finding the slot of its key.

   scanner.pyi describes the interface, and names the versions in Python. */

#define PY_SSIZE_T_CLEAN
#include <Python.h>

#include <stddef.h>
#include <stdint.h>
#include <string.h>
#include <structmember.h>

#define COUNT_DIGITS 7 /* Longer numbers are left to the slow parser. */
#define SIZE_DIGITS 10
#define SHORTEST 6 /* bytes of an empty argument */

/* The names of the commands that were sent last, by `find_place`. Their hashes are known already.
 */
#define NAMES 256
#define LONGEST_NAME 16
static PyObject *names[NAMES];

/* Read the digits before CR LF. Return the position after these, or -1 if the number is longer than
   `most` digits, incomplete or not in canonical form. Inlined, this takes half as long. */
static inline __attribute__((always_inline)) Py_ssize_t
read_number(const unsigned char *data, Py_ssize_t at, Py_ssize_t end, int most, Py_ssize_t *number)
{
    unsigned digit;
    if (end - at < 3 || (digit = data[at] - '0') > 9)
        return -1;
    Py_ssize_t start = at++, value = digit;
    if (data[at] != '\r') { /* Most numbers have one digit. */
        if (!value)
            return -1;
        for (; at < end && (digit = data[at] - '0') <= 9 && at - start <= most; at++)
            value = value * 10 + digit;
        if (at + 1 >= end || data[at] != '\r' || at - start > most)
            return -1;
    }
    *number = value;
    return at + 2;
}

static size_t
find_place(const unsigned char *name, Py_ssize_t size)
{
    return (name[0] * 31 + name[size - 1] * 7 + name[size / 2] + size) % NAMES;
}

/* Return a new reference to the first word of a request. */
static PyObject *
make_name(const unsigned char *name, Py_ssize_t size)
{
    if (size == 0 || size > LONGEST_NAME)
        return PyBytes_FromStringAndSize((const char *)name, size);
    PyObject **place = &names[find_place(name, size)];
    if (*place == NULL || PyBytes_GET_SIZE(*place) != size
        || memcmp(PyBytes_AS_STRING(*place), name, size)) {
        PyObject *fresh = PyBytes_FromStringAndSize((const char *)name, size);
        if (fresh == NULL)
            return NULL;
        Py_XSETREF(*place, fresh);
    }
    return Py_NewRef(*place);
}

/* Parse a request at `*at`, and move it to the end. Return a new list, or NULL, with an exception
   if there is no memory. */
static PyObject *
read_request(const unsigned char *data, Py_ssize_t *at, Py_ssize_t end, Py_ssize_t largest)
{
    Py_ssize_t count, size, next;
    if (data[*at] != '*' || (next = read_number(data, *at + 1, end, COUNT_DIGITS, &count)) < 0
        || count == 0 || count > (end - next) / SHORTEST)
        return NULL;
    PyObject *argv = PyList_New(count);
    if (argv == NULL)
        return NULL;
    for (Py_ssize_t i = 0; i < count; i++) {
        Py_ssize_t start = next < end && data[next] == '$'
                               ? read_number(data, next + 1, end, SIZE_DIGITS, &size)
                               : -1;
        PyObject *word = NULL;
        if (start >= 0 && size <= largest && size <= end - start - 2 && data[start + size] == '\r'
            && data[start + size + 1] == '\n')
            word = i ? PyBytes_FromStringAndSize((const char *)data + start, size)
                     : make_name(data + start, size);
        if (word == NULL) {
            Py_DECREF(argv);
            return NULL;
        }
        PyList_SET_ITEM(argv, i, word);
        next = start + size + 2;
    }
    PyObject_GC_UnTrack(argv); /* Bytes form no cycles, and a router holds many requests. */
    *at = next;
    return argv;
}

/* Append a number to a list. Return 0 with an exception if that fails. */
static int
append_number(PyObject *list, Py_ssize_t value)
{
    PyObject *number = PyLong_FromSsize_t(value);
    int failed = number == NULL || PyList_Append(list, number) < 0;
    Py_XDECREF(number);
    return !failed;
}

static PyObject *
take_requests(PyObject *module, PyObject *const *arguments, Py_ssize_t count)
{
    if ((count != 3 && count != 5) || !PyBytes_Check(arguments[0]) || !PyList_Check(arguments[2])
        || (count == 5 && !PyList_Check(arguments[3]))) {
        PyErr_SetString(PyExc_TypeError, "take_requests takes bytes, a number and a list");
        return NULL;
    }
    Py_ssize_t largest = PyLong_AsSsize_t(arguments[1]);
    Py_ssize_t offset = count == 5 ? PyLong_AsSsize_t(arguments[4]) : 0;
    if (PyErr_Occurred())
        return NULL;
    const unsigned char *data = (const unsigned char *)PyBytes_AS_STRING(arguments[0]);
    Py_ssize_t at = 0, end = PyBytes_GET_SIZE(arguments[0]);
    while (at < end) {
        PyObject *argv = read_request(data, &at, end, largest);
        if (argv == NULL)
            break;
        int failed = PyList_Append(arguments[2], argv) < 0;
        Py_DECREF(argv);
        if (failed || (count == 5 && !append_number(arguments[3], offset + at)))
            break;
    }
    return PyErr_Occurred() ? NULL : PyLong_FromSsize_t(at);
}

/* Encoding. */

/* Return the size of a line with a mark and this number. */
static inline Py_ssize_t
measure_head(size_t number)
{
    Py_ssize_t size = 4;
    for (; number > 9; number /= 10)
        size++;
    return size;
}

/* Write such a line, and return its end. */
static inline char *
write_head(char *to, char mark, size_t number)
{
    char *end = to + measure_head(number);
    *to = mark;
    for (char *digit = end - 3; digit > to; digit--, number /= 10)
        *digit = (char)('0' + number % 10);
    memcpy(end - 2, "\r\n", 2);
    return end;
}

static PyObject *
encode_request(PyObject *module, PyObject *argv)
{
    if (!PyList_Check(argv)) {
        PyErr_SetString(PyExc_TypeError, "encode_request takes a list");
        return NULL;
    }
    Py_ssize_t count = PyList_GET_SIZE(argv), size = measure_head(count);
    for (Py_ssize_t i = 0; i < count; i++) {
        PyObject *word = PyList_GET_ITEM(argv, i);
        if (!PyBytes_Check(word) && !PyByteArray_Check(word)) {
            PyErr_SetString(PyExc_TypeError, "encode_request: expected bytes");
            return NULL;
        }
        if (__builtin_add_overflow(size, measure_head(Py_SIZE(word)) + Py_SIZE(word) + 2, &size))
            return PyErr_NoMemory();
    }
    PyObject *wire = PyBytes_FromStringAndSize(NULL, size);
    if (wire == NULL)
        return NULL;
    char *to = write_head(PyBytes_AS_STRING(wire), '*', count);
    for (Py_ssize_t i = 0; i < count; i++) {
        PyObject *word = PyList_GET_ITEM(argv, i);
        size = Py_SIZE(word);
        to = write_head(to, '$', size);
        memcpy(to, PyBytes_Check(word) ? PyBytes_AS_STRING(word) : PyByteArray_AS_STRING(word),
               size);
        memcpy(to + size, "\r\n", 2);
        to += size + 2;
    }
    return wire;
}

/* Slots. */

#define SLOTS 16384
#define POLYNOMIAL 0x1021 /* of CRC16 (XMODEM) */

/* crcs[n][byte] is the CRC of a byte with n zeros after it. So four bytes are looked up at once,
   where each would otherwise wait for the one before. */
static uint16_t crcs[4][256];

static void
compute_crcs(void)
{
    for (unsigned byte = 0; byte < 256; byte++) {
        uint16_t crc = (uint16_t)(byte << 8);
        for (int zeros = 0; zeros < 4; zeros++) {
            for (int bit = 0; bit < 8; bit++)
                crc = (uint16_t)(crc & 0x8000 ? crc << 1 ^ POLYNOMIAL : crc << 1);
            crcs[zeros][byte] = crc;
        }
    }
}

static PyObject *
key_slot(PyObject *module, PyObject *key)
{
    if (!PyBytes_Check(key)) {
        PyErr_SetString(PyExc_TypeError, "key_slot takes bytes");
        return NULL;
    }
    const unsigned char *at = (const unsigned char *)PyBytes_AS_STRING(key);
    const unsigned char *end = at + PyBytes_GET_SIZE(key);
    const unsigned char *opening = memchr(at, '{', end - at);
    const unsigned char *closing = opening == NULL ? NULL : memchr(opening, '}', end - opening);
    if (closing != NULL && closing > opening + 1) {
        at = opening + 1;
        end = closing;
    }
    uint16_t crc = 0;
    for (; end - at >= 4; at += 4)
        crc = crcs[3][at[0] ^ crc >> 8] ^ crcs[2][at[1] ^ (crc & 0xFF)] ^ crcs[1][at[2]]
              ^ crcs[0][at[3]];
    for (; at < end; at++)
        crc = (uint16_t)(crc << 8 ^ crcs[0][*at ^ crc >> 8]);
    return PyLong_FromLong(crc % SLOTS);
}

/* A large argument that arrives in pieces. They are written to the bytes object that it becomes. */

typedef struct {
    PyObject_HEAD
    PyObject *bytes; /* with room for CR LF */
    Py_ssize_t missing;
} Argument;

/* Return where the next bytes belong. */
static char *
find_gap(Argument *self)
{
    return PyBytes_AS_STRING(self->bytes) + PyBytes_GET_SIZE(self->bytes) - self->missing;
}

static Py_ssize_t
fill(Argument *self, const char *data, Py_ssize_t size)
{
    size = Py_MIN(size, self->missing);
    if (size > 0)
        memcpy(find_gap(self), data, size);
    self->missing -= size;
    return size;
}

static PyObject *
argument_new(PyTypeObject *type, PyObject *arguments, PyObject *keywords)
{
    Py_ssize_t size, start;
    PyObject *data;
    if (!PyArg_ParseTuple(arguments, "nSn:Argument", &size, &data, &start))
        return NULL;
    if (size < 0 || size > PY_SSIZE_T_MAX / 2 || start < 0 || start > PyBytes_GET_SIZE(data)) {
        PyErr_SetString(PyExc_ValueError, "Argument: the size or the start is out of range");
        return NULL;
    }
    Argument *self = (Argument *)type->tp_alloc(type, 0);
    if (self == NULL)
        return NULL;
    self->missing = size + 2;
    self->bytes = PyBytes_FromStringAndSize(NULL, self->missing);
    if (self->bytes == NULL) {
        Py_DECREF(self);
        return NULL;
    }
    fill(self, PyBytes_AS_STRING(data) + start, PyBytes_GET_SIZE(data) - start);
    return (PyObject *)self;
}

static void
argument_dealloc(Argument *self)
{
    Py_XDECREF(self->bytes);
    Py_TYPE(self)->tp_free(self);
}

static int
check_rest(Argument *self)
{
    if (self->bytes != NULL)
        return 1;
    PyErr_SetString(PyExc_ValueError, "the argument was taken already");
    return 0;
}

static PyObject *
argument_add(Argument *self, PyObject *data)
{
    if (!PyBytes_Check(data)) {
        PyErr_SetString(PyExc_TypeError, "expected bytes");
        return NULL;
    }
    if (!check_rest(self))
        return NULL;
    return PyLong_FromSsize_t(fill(self, PyBytes_AS_STRING(data), PyBytes_GET_SIZE(data)));
}

static PyObject *
argument_advance(Argument *self, PyObject *number)
{
    Py_ssize_t count = PyLong_AsSsize_t(number);
    if (count == -1 && PyErr_Occurred())
        return NULL;
    if (count < 0 || count > self->missing) {
        PyErr_SetString(PyExc_ValueError, "not so many bytes were missing");
        return NULL;
    }
    self->missing -= count;
    Py_RETURN_NONE;
}

static PyObject *
argument_take(Argument *self, PyObject *nothing)
{
    if (!check_rest(self))
        return NULL;
    if (self->missing) {
        PyErr_SetString(PyExc_ValueError, "the argument is incomplete");
        return NULL;
    }
    PyObject *bytes = self->bytes;
    self->bytes = NULL;
    _PyBytes_Resize(&bytes, PyBytes_GET_SIZE(bytes) - 2);
    return bytes;
}

/* The buffer is used only during a call, so `take` cannot come in between. */
static int
argument_buffer(Argument *self, Py_buffer *view, int flags)
{
    if (!check_rest(self)) {
        view->obj = NULL;
        return -1;
    }
    return PyBuffer_FillInfo(view, (PyObject *)self, find_gap(self), self->missing, 0, flags);
}

static PyMethodDef argument_methods[] = {
    {"add", (PyCFunction)argument_add, METH_O, NULL},
    {"advance", (PyCFunction)argument_advance, METH_O, NULL},
    {"take", (PyCFunction)argument_take, METH_NOARGS, NULL},
    {NULL, NULL, 0, NULL},
};

static PyMemberDef argument_members[] = {
    {"missing", T_PYSSIZET, offsetof(Argument, missing), READONLY, NULL},
    {NULL, 0, 0, 0, NULL},
};

static PyBufferProcs argument_buffers = {(getbufferproc)argument_buffer, NULL};

static PyTypeObject argument_type = {
    PyVarObject_HEAD_INIT(NULL, 0)
    .tp_name = "sentrio.node.native.scanner.Argument",
    .tp_basicsize = sizeof(Argument),
    .tp_flags = Py_TPFLAGS_DEFAULT,
    .tp_new = argument_new,
    .tp_dealloc = (destructor)argument_dealloc,
    .tp_methods = argument_methods,
    .tp_members = argument_members,
    .tp_as_buffer = &argument_buffers,
};

static PyMethodDef functions[] = {
    {"take_requests", (PyCFunction)(void (*)(void))take_requests, METH_FASTCALL, NULL},
    {"take_placed_requests", (PyCFunction)(void (*)(void))take_requests, METH_FASTCALL, NULL},
    {"encode_request", encode_request, METH_O, NULL},
    {"key_slot", key_slot, METH_O, NULL},
    {NULL, NULL, 0, NULL},
};

static struct PyModuleDef definition = {
    PyModuleDef_HEAD_INIT,
    .m_name = "sentrio.node.native.scanner",
    .m_size = -1,
    .m_methods = functions,
};

PyMODINIT_FUNC
PyInit_scanner(void)
{
    compute_crcs();
    if (PyType_Ready(&argument_type) < 0)
        return NULL;
    PyObject *module = PyModule_Create(&definition);
    if (module != NULL && PyModule_AddObjectRef(module, "Argument", (PyObject *)&argument_type) < 0)
        Py_CLEAR(module);
    return module;
}
