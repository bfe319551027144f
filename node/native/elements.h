/* The elements of a list: list_elements.py describes them, and pieces.h how they lie in memory. */

#include "pieces.h"

/* The encoding: see list_elements.py. */

#define EMPTY_LISTPACK 7
#define SAFE_LISTPACK 8192

/* Return the limit of a listpack in bytes. `fill` is the directive list-max-listpack-size. */
static int64_t
find_limit(long fill)
{
    return fill >= 0 ? SAFE_LISTPACK : 2048 << (fill < -5 ? 5 : -fill);
}

/* Choose the encoding for a command that adds elements. */
static void
expect_elements(Elements *self, int64_t size, Py_ssize_t count, long fill)
{
    if (self->weight + size > find_limit(fill)
        || (fill >= 0 && self->count + count > (fill ? fill : 1)))
        self->compact = 0;
}

/* Return to a listpack if the list has become small. */
static void
reconsider_elements(Elements *self, long fill)
{
    if (!self->compact && self->count)
        self->compact =
            fill < 0 ? self->weight <= find_limit(fill) / 2 : self->count <= (fill ? fill : 1) / 2;
}

/* Arguments. */

static int
check_number(Py_ssize_t count, Py_ssize_t expected)
{
    if (count == expected)
        return 1;
    PyErr_Format(PyExc_TypeError, "expected %zd arguments, not %zd", expected, count);
    return 0;
}

static int
check_element(PyObject *element)
{
    if (PyBytes_Check(element))
        return 1;
    PyErr_SetString(PyExc_TypeError, "an element must be bytes");
    return 0;
}

/* Read the directive. It is nearly always the same object, so it is converted once. */
static int
read_fill(PyObject *number, long *fill)
{
    static PyObject *latest;
    static long converted;
    if (number != latest) {
        *fill = PyLong_AsLong(number);
        if (*fill == -1 && PyErr_Occurred())
            return 0;
        converted = *fill;
        Py_XSETREF(latest, Py_NewRef(number));
    }
    *fill = converted;
    return 1;
}

/* The type. */

static PyObject *
elements_new(PyTypeObject *type, PyObject *arguments, PyObject *keywords)
{
    Elements *self = (Elements *)type->tp_alloc(type, 0);
    if (self != NULL) {
        self->weight = EMPTY_LISTPACK;
        self->compact = 1;
    }
    return (PyObject *)self;
}

static void
elements_dealloc(Elements *self)
{
    size_t pieces = count_pieces(self);
    for (size_t at = 0; at < pieces; at++) {
        Piece *piece = get_pieces(self) + at;
        Reader reader = {piece};
        if (self->longs) {
            enter_piece(&reader, 0);
            while (reader.at < reader.end)
                release_element(self, read_element(&reader, 0));
        }
        PyMem_Free(piece->strip);
    }
    PyMem_Free(self->index);
    Py_TYPE(self)->tp_free((PyObject *)self);
}

static Py_ssize_t
elements_length(Elements *self)
{
    return self->count;
}

static PyObject *
load_element(const unsigned char *entry)
{
    return member_name(entry);
}

/* The ends. */

/* Return the room if the owner does not know it yet, or else None. The list has changed already, so
   a lack of memory only means that the owner is told later. */
static PyObject *
tell_room(Elements *self)
{
    if (self->room == self->told)
        Py_RETURN_NONE;
    PyObject *room = PyLong_FromSsize_t(self->room);
    if (room == NULL) {
        PyErr_Clear();
        Py_RETURN_NONE;
    }
    self->told = self->room;
    return room;
}

INLINE PyObject *
elements_push(Elements *self, PyObject *const *arguments, Py_ssize_t count, int is_left)
{
    long fill;
    if (!check_number(count, 2) || !check_element(arguments[0]) || !read_fill(arguments[1], &fill))
        return NULL;
    Word word = read_object(arguments[0]);
    expect_elements(self, word.size, 1, fill);
    return push_element(self, &word, is_left) ? tell_room(self) : NULL;
}

static PyObject *
elements_push_left(Elements *self, PyObject *const *arguments, Py_ssize_t count)
{
    return elements_push(self, arguments, count, 1);
}

static PyObject *
elements_push_right(Elements *self, PyObject *const *arguments, Py_ssize_t count)
{
    return elements_push(self, arguments, count, 0);
}

INLINE PyObject *
elements_pop(Elements *self, PyObject *number, int is_left)
{
    long fill;
    if (!read_fill(number, &fill))
        return NULL;
    if (!self->count) {
        PyErr_SetString(PyExc_IndexError, "there are no elements");
        return NULL;
    }
    size_t at = is_left ? 0 : count_pieces(self) - 1;
    const Strip *strip = get_pieces(self)[at].strip;
    const unsigned char *begin = strip->data + strip->begin, *entry = begin;
    if (!is_left)
        entry = strip->data + strip->end - last_element_size(strip->data + strip->end);
    PyObject *element = load_element(entry);
    if (element == NULL)
        return NULL;
    release_element(self, entry);
    cut_elements(self, at, entry - begin, element_size(entry), 1);
    reconsider_elements(self, fill);
    PyObject *room = tell_room(self),
             *pair = room == Py_None ? NULL : PyTuple_Pack(2, element, room);
    if (room != Py_None && pair == NULL) {
        PyErr_Clear();
        self->told = -1;
    }
    Py_DECREF(room);
    if (pair == NULL)
        return element;
    Py_DECREF(element);
    return pair;
}

static PyObject *
elements_pop_left(Elements *self, PyObject *fill)
{
    return elements_pop(self, fill, 1);
}

static PyObject *
elements_pop_right(Elements *self, PyObject *fill)
{
    return elements_pop(self, fill, 0);
}

static PyObject *
elements_extend(Elements *self, PyObject *const *arguments, Py_ssize_t count)
{
    long fill;
    if (!check_number(count, 3) || !read_fill(arguments[2], &fill))
        return NULL;
    PyObject *source = PySequence_Fast(arguments[0], "expected a sequence of elements");
    if (source == NULL)
        return NULL;
    int64_t size = 0;
    Py_ssize_t total = PySequence_Fast_GET_SIZE(source);
    int is_well = 1;
    for (Py_ssize_t at = 0; is_well && at < total; at++) {
        PyObject *element = PySequence_Fast_GET_ITEM(source, at);
        is_well = check_element(element);
        size += is_well ? PyBytes_GET_SIZE(element) : 0;
    }
    if (is_well)
        expect_elements(self, size, total, fill);
    for (Py_ssize_t at = 0; is_well && at < total; at++) {
        Word word = read_object(PySequence_Fast_GET_ITEM(source, at));
        is_well = push_element(self, &word, arguments[1] == Py_True);
    }
    Py_DECREF(source);
    return is_well ? Py_NewRef(Py_None) : NULL;
}

/* Elements and ranges. */

static PyObject *
elements_get(Elements *self, PyObject *number)
{
    Py_ssize_t index = PyLong_AsSsize_t(number);
    if (index == -1 && PyErr_Occurred())
        return NULL;
    if (index < 0)
        index += self->count;
    if (index < 0 || index >= self->count)
        Py_RETURN_NONE;
    return load_element(read_from(self, find_element(self, index)).at);
}

static PyObject *
elements_set(Elements *self, PyObject *const *arguments, Py_ssize_t count)
{
    long fill;
    if (!check_number(count, 3) || !check_element(arguments[1]) || !read_fill(arguments[2], &fill))
        return NULL;
    Py_ssize_t index = PyLong_AsSsize_t(arguments[0]);
    if (index == -1 && PyErr_Occurred())
        return NULL;
    if (index < 0)
        index += self->count;
    if (index < 0 || index >= self->count)
        Py_RETURN_FALSE;
    Word word = read_object(arguments[1]);
    expect_elements(self, word.size, 1, fill);
    Position position = find_element(self, index);
    if (!insert_element(self, position.at, position.offset, &word))
        return NULL;
    position = find_element(self, index + 1);
    const unsigned char *entry = read_from(self, position).at;
    release_element(self, entry);
    cut_elements(self, position.at, position.offset, element_size(entry), 1);
    reconsider_elements(self, fill);
    Py_RETURN_TRUE;
}

/* Read two indexes from 0 to the number of elements, in ascending order. Return 0 with an
 * exception. */
static int
read_span(const Elements *self, PyObject *const *arguments, Py_ssize_t *start, Py_ssize_t *stop)
{
    *start = PyLong_AsSsize_t(arguments[0]);
    *stop = PyLong_AsSsize_t(arguments[1]);
    if ((*start == -1 || *stop == -1) && PyErr_Occurred())
        return 0;
    if (*start >= 0 && *start <= *stop && *stop <= self->count)
        return 1;
    PyErr_SetString(PyExc_IndexError, "no such range of elements");
    return 0;
}

static PyObject *
list_elements(Reader reader, Py_ssize_t count)
{
    PyObject *found = PyList_New(count);
    for (Py_ssize_t at = 0; found != NULL && at < count; at++) {
        PyObject *element = load_element(read_element(&reader, 0));
        if (element == NULL)
            Py_CLEAR(found);
        else
            PyList_SET_ITEM(found, at, element);
    }
    return found;
}

static PyObject *
elements_range(Elements *self, PyObject *const *arguments, Py_ssize_t count)
{
    Py_ssize_t start, stop;
    if (!check_number(count, 2) || !read_span(self, arguments, &start, &stop))
        return NULL;
    if (start == stop)
        return PyList_New(0);
    return list_elements(read_from(self, find_element(self, start)), stop - start);
}

static PyObject *
elements_part(Elements *self, PyObject *number)
{
    Py_ssize_t at = PyLong_AsSsize_t(number);
    if (at == -1 && PyErr_Occurred())
        return NULL;
    if (at < 0 || (size_t)at >= count_pieces(self)) {
        PyErr_SetString(PyExc_IndexError, "no such part");
        return NULL;
    }
    Reader reader = {get_pieces(self) + at};
    enter_piece(&reader, 0);
    return list_elements(reader, reader.piece->count);
}

/* Write the next elements as strings of RESP. */
static char *
write_elements(char *to, Reader reader, Py_ssize_t count)
{
    while (count) {
        const unsigned char *at = reader.at, *last = reader.end - BULK_SPARE;
        size_t size;
        for (; count && at < last && (size = *at) <= BULK_SPARE; count--) {
            to = write_short_bulk(to, at + 1, size);
            at += size + 2;
        }
        reader.at = at;
        if (!count)
            break;
        Word word = read_entry(read_element(&reader, 0));
        to = write_bulk(to, (const unsigned char *)word.text, word.size, NULL);
        count--;
    }
    return to;
}

static PyObject *
elements_encode(Elements *self, PyObject *const *arguments, Py_ssize_t count)
{
    Py_ssize_t start, stop;
    if (!check_number(count, 2) || !read_span(self, arguments, &start, &stop))
        return NULL;
    if (start == stop)
        return PyBytes_FromString("*0\r\n");
    Position position = find_element(self, start);
    Reader reader = read_from(self, position), ahead = reader;
    /* Entries have two bytes beside an element, and the reply up to eight. */
    size_t most = 24 + 6 * (stop - start) + BULK_SPARE + (reader.end - reader.at);
    const Piece *piece = reader.piece;
    for (Py_ssize_t left = stop - start - position.left; left > 0; left -= piece->count)
        most += used_size((++piece)->strip);
    for (Py_ssize_t at = start; self->longs && at < stop; at++) {
        Word word = read_entry(read_element(&ahead, 0));
        most += word.size < LONG ? 0 : word.size + 24;
    }
    /* A small reply is copied: to allocate its exact size is faster than to resize a larger object.
     */
    char small[8192], *begin = small;
    PyObject *reply = NULL;
    if (most > sizeof small) {
        reply = PyBytes_FromStringAndSize(NULL, most);
        if (reply == NULL)
            return NULL;
        begin = PyBytes_AS_STRING(reply);
    }
    char *end = write_elements(write_resp_head(begin, '*', stop - start), reader, stop - start);
    if (reply == NULL)
        return PyBytes_FromStringAndSize(small, end - small);
    _PyBytes_Resize(&reply, end - begin);
    return reply;
}

static PyObject *
elements_trim(Elements *self, PyObject *const *arguments, Py_ssize_t count)
{
    Py_ssize_t start, stop;
    long fill;
    if (!check_number(count, 3) || !read_span(self, arguments, &start, &stop)
        || !read_fill(arguments[2], &fill))
        return NULL;
    /* It is faster to weigh the elements that remain, if those are fewer. */
    int is_weighed = self->count < 2 * (stop - start);
    shorten_elements(self, self->count - stop, 0, is_weighed);
    shorten_elements(self, start, 1, is_weighed);
    if (!is_weighed) {
        self->weight = EMPTY_LISTPACK;
        Reader reader = {get_pieces(self)};
        if (self->count)
            enter_piece(&reader, 0);
        for (Py_ssize_t left = self->count; left; left--) {
            Word word = read_entry(read_element(&reader, 0));
            self->weight += weigh_in_listpack(&word);
        }
    }
    self->compact = self->compact || !self->count;
    reconsider_elements(self, fill);
    Py_RETURN_NONE;
}

/* Elements by value. */

static PyObject *
elements_insert(Elements *self, PyObject *const *arguments, Py_ssize_t count)
{
    long fill;
    if (!check_number(count, 4) || !check_element(arguments[0]) || !check_element(arguments[1])
        || !read_fill(arguments[3], &fill))
        return NULL;
    Word pivot = read_object(arguments[0]), word = read_object(arguments[1]);
    /* Redis may convert the list before it looks for the pivot. */
    expect_elements(self, word.size, 1, fill);
    for (size_t at = 0; at < count_pieces(self); at++) {
        Reader reader = {get_pieces(self) + at};
        enter_piece(&reader, 0);
        const unsigned char *begin = reader.at;
        while (reader.at < reader.end) {
            const unsigned char *entry = read_element(&reader, 0);
            if (!is_element(entry, &pivot))
                continue;
            size_t offset = (arguments[2] == Py_True ? entry : reader.at) - begin;
            return insert_element(self, at, offset, &word) ? Py_NewRef(Py_True) : NULL;
        }
    }
    Py_RETURN_FALSE;
}

static PyObject *
elements_remove(Elements *self, PyObject *const *arguments, Py_ssize_t count)
{
    long fill;
    if (!check_number(count, 3) || !check_element(arguments[0]) || !read_fill(arguments[2], &fill))
        return NULL;
    Py_ssize_t most = PyLong_AsSsize_t(arguments[1]), removed = 0;
    if (most == -1 && PyErr_Occurred())
        return NULL;
    int is_reverse = most < 0;
    size_t limit = is_reverse ? -(size_t)most : most ? (size_t)most : (size_t)self->count;
    Word word = read_object(arguments[0]);
    size_t at = is_reverse ? count_pieces(self) : 0, pieces;
    while ((size_t)removed < limit && (is_reverse ? at-- : at < (pieces = count_pieces(self)))) {
        size_t left = Py_MIN(limit - removed, PY_SSIZE_T_MAX);
        Py_ssize_t found = remove_elements(self, at, &word, left, is_reverse);
        removed += found;
        if (found)
            join_piece(self, at);
        if (!is_reverse)
            at += 1 + count_pieces(self) - pieces;
    }
    reconsider_elements(self, fill);
    return PyLong_FromSsize_t(removed);
}

static PyObject *
elements_find(Elements *self, PyObject *arguments)
{
    PyObject *element;
    Py_ssize_t rank, most, reach;
    if (!PyArg_ParseTuple(arguments, "Snnn", &element, &rank, &most, &reach))
        return NULL;
    PyObject *found = PyList_New(0);
    if (found == NULL || !self->count)
        return found;
    Word word = read_object(element);
    int is_reverse = rank < 0;
    size_t skipped = (is_reverse ? -(size_t)rank : (size_t)rank) - 1;
    Reader reader = {get_pieces(self) + (is_reverse ? count_pieces(self) - 1 : 0)};
    enter_piece(&reader, is_reverse);
    reach = reach ? Py_MIN(reach, self->count) : self->count;
    for (Py_ssize_t at = 0; at < reach; at++) {
        const unsigned char *entry =
            is_reverse ? read_element(&reader, 1) : read_element(&reader, 0);
        if (!is_element(entry, &word) || (skipped && skipped--))
            continue;
        PyObject *index = PyLong_FromSsize_t(is_reverse ? self->count - 1 - at : at);
        int is_well = index != NULL && PyList_Append(found, index) == 0;
        Py_XDECREF(index);
        if (!is_well) {
            Py_DECREF(found);
            return NULL;
        }
        if (PyList_GET_SIZE(found) == most)
            break;
    }
    return found;
}

/* The whole. */

static PyObject *
elements_copy(Elements *self, PyObject *unused)
{
    Elements *other = (Elements *)elements_new(Py_TYPE(self), NULL, NULL);
    if (other == NULL
        || (self->index != NULL && (other->index = copy_strip(self->index)) == NULL)) {
        Py_XDECREF(other);
        return NULL;
    }
    other->longs = self->longs;
    Piece *pieces = get_pieces(other);
    for (size_t at = 0; at < count_pieces(self); at++) {
        const Piece *piece = get_pieces(self) + at;
        Strip *strip = copy_strip(piece->strip);
        if (strip == NULL) {
            if (other->index != NULL) /* Nothing follows the last piece that was copied. */
                other->index->end = other->index->begin + at * sizeof(Piece);
            Py_DECREF(other);
            return NULL;
        }
        pieces[at] = (Piece){strip, piece->count};
        Reader reader = {piece};
        enter_piece(&reader, 0);
        while (self->longs && reader.at < reader.end) {
            const unsigned char *entry = read_element(&reader, 0);
            if (*entry == LONG)
                Py_INCREF(load_object(entry + 1));
        }
    }
    other->count = self->count;
    other->weight = self->weight;
    other->room = self->room;
    other->compact = self->compact;
    return (PyObject *)other;
}

static PyObject *
elements_drain(Elements *self, PyObject *number)
{
    Py_ssize_t budget = PyLong_AsSsize_t(number);
    if (budget == -1 && PyErr_Occurred())
        return NULL;
    shorten_elements(self, Py_MIN(Py_MAX(budget, 0), self->count), 0, 0);
    self->compact = !self->count;
    if (!self->count)
        self->weight = EMPTY_LISTPACK;
    Py_RETURN_NONE;
}

/* How a small list becomes bytes, and back (packer.py): each element after its size. */

static size_t
save_elements(PyObject *elements, unsigned char *to, size_t most)
{
    const Elements *self = (Elements *)elements;
    size_t size = used_size(self->only.strip) - self->count;
    if (self->index != NULL || self->longs || !self->count || size > most)
        return 0;
    Reader reader = {&self->only};
    enter_piece(&reader, 0);
    while (reader.at < reader.end) {
        const unsigned char *entry = read_element(&reader, 0);
        memcpy(to, entry, 1 + *entry);
        to += 1 + *entry;
    }
    return size;
}

static int
load_elements(PyObject *elements, const unsigned char *from, size_t size)
{
    Elements *self = (Elements *)elements;
    size_t at = 0;
    Py_ssize_t count = 0;
    for (; at < size && from[at] != LONG; at += 1 + from[at])
        count++;
    if (!size || at != size || size + count > FULL) {
        PyErr_SetString(PyExc_ValueError, "damaged elements");
        return 0;
    }
    Strip *strip = NULL;
    unsigned char *to = widen(&strip, 0, size + count, &self->room);
    if (to == NULL)
        return 0;
    drop_strip(&self->only.strip, &self->room);
    self->only = (Piece){strip, count};
    self->count = count;
    self->weight = EMPTY_LISTPACK;
    self->compact = 1;
    for (const unsigned char *end = from + size; from < end; from += 1 + *from) {
        Word word = read_entry(from);
        self->weight += weigh_in_listpack(&word);
        memcpy(to, from, 1 + *from);
        to += 1 + *from;
        *to++ = *from;
    }
    return 1;
}

static PyObject *
elements_unpack(Elements *self, PyObject *packed)
{
    if (!PyBytes_Check(packed) || self->count) {
        PyErr_SetString(PyExc_TypeError, "unpack takes bytes, and there must be no elements yet");
        return NULL;
    }
    const unsigned char *from = (unsigned char *)PyBytes_AS_STRING(packed);
    return load_elements((PyObject *)self, from, PyBytes_GET_SIZE(packed)) ? Py_NewRef(Py_None)
                                                                           : NULL;
}

static PyObject *
elements_sizeof(Elements *self, PyObject *unused)
{
    return PyLong_FromSsize_t(Py_TYPE(self)->tp_basicsize + self->room);
}

static PyObject *
elements_room(Elements *self, void *closure)
{
    self->told = self->room;
    return PyLong_FromSsize_t(self->room);
}

static PyObject *
elements_size(Elements *self, void *closure)
{
    return PyLong_FromSize_t(count_pieces(self));
}

static PyMethodDef elements_methods[] = {
    {"push_left", (PyCFunction)(void (*)(void))elements_push_left, METH_FASTCALL, NULL},
    {"push_right", (PyCFunction)(void (*)(void))elements_push_right, METH_FASTCALL, NULL},
    {"pop_left", (PyCFunction)elements_pop_left, METH_O, NULL},
    {"pop_right", (PyCFunction)elements_pop_right, METH_O, NULL},
    {"extend", (PyCFunction)(void (*)(void))elements_extend, METH_FASTCALL, NULL},
    {"get", (PyCFunction)elements_get, METH_O, NULL},
    {"set", (PyCFunction)(void (*)(void))elements_set, METH_FASTCALL, NULL},
    {"range", (PyCFunction)(void (*)(void))elements_range, METH_FASTCALL, NULL},
    {"part", (PyCFunction)elements_part, METH_O, NULL},
    {"encode", (PyCFunction)(void (*)(void))elements_encode, METH_FASTCALL, NULL},
    {"trim", (PyCFunction)(void (*)(void))elements_trim, METH_FASTCALL, NULL},
    {"insert", (PyCFunction)(void (*)(void))elements_insert, METH_FASTCALL, NULL},
    {"remove", (PyCFunction)(void (*)(void))elements_remove, METH_FASTCALL, NULL},
    {"find", (PyCFunction)elements_find, METH_VARARGS, NULL},
    {"copy", (PyCFunction)elements_copy, METH_NOARGS, NULL},
    {"drain", (PyCFunction)elements_drain, METH_O, NULL},
    {"unpack", (PyCFunction)elements_unpack, METH_O, NULL},
    {"__sizeof__", (PyCFunction)elements_sizeof, METH_NOARGS, NULL},
    {NULL, NULL, 0, NULL},
};

static PyMemberDef elements_members[] = {
    {"compact", T_BOOL, offsetof(Elements, compact), 0, NULL},
    {"weight", T_LONGLONG, offsetof(Elements, weight), READONLY, NULL},
    {NULL, 0, 0, 0, NULL},
};

static PyGetSetDef elements_getters[] = {
    {"room", (getter)elements_room, NULL, NULL, NULL},
    {"size", (getter)elements_size, NULL, NULL, NULL},
    {NULL, NULL, NULL, NULL, NULL},
};

static PySequenceMethods elements_sequence = {
    .sq_length = (lenfunc)elements_length,
};

static PyTypeObject ElementsType = {
    PyVarObject_HEAD_INIT(NULL, 0)
    .tp_name = "sentrio.node.native.containers.Elements",
    .tp_basicsize = sizeof(Elements),
    .tp_flags = Py_TPFLAGS_DEFAULT,
    .tp_new = elements_new,
    .tp_dealloc = (destructor)elements_dealloc,
    .tp_as_sequence = &elements_sequence,
    .tp_methods = elements_methods,
    .tp_members = elements_members,
    .tp_getset = elements_getters,
};
