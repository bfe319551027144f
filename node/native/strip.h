/* A strip: bytes in memory with free room at both ends, so that growing and shrinking there moves
   nothing. Between the ends, the fewer bytes are moved. */

#define FULL 4096 /* bytes. Beyond that, the elements of a list go into another strip. */

typedef struct {
    uint32_t room;  /* bytes of `data` */
    uint32_t begin; /* where those in use begin, */
    uint32_t end;   /* and where they end */
    _Alignas(16) unsigned char data[];
} Strip;

static size_t
used_size(const Strip *strip)
{
    return strip == NULL ? 0 : strip->end - strip->begin;
}

static Py_ssize_t
weigh_strip(const Strip *strip)
{
    return strip == NULL ? 0 : weigh(sizeof(Strip) + strip->room);
}

/* Make a strip with some free room beside `size` bytes. Return NULL if there is no memory. */
static Strip *
make_strip(size_t size)
{
    size_t room = size + size / 8 + 16;
    if (size <= FULL && room > FULL)
        room = FULL;
    room = round_up(room);
    Strip *strip = room > UINT32_MAX ? NULL : PyMem_Malloc(sizeof(Strip) + room);
    if (strip != NULL)
        *strip = (Strip){room, 0, 0};
    return strip;
}

static void
drop_strip(Strip **place, Py_ssize_t *memory)
{
    *memory -= weigh_strip(*place);
    PyMem_Free(*place);
    *place = NULL;
}

/* Put the bytes in use at another place, in the same strip or a new one, which replaces the old one
   then. */
static void
move_strip(Strip **place, Strip *target, size_t begin, Py_ssize_t *memory)
{
    Strip *strip = *place;
    size_t used = used_size(strip);
    if (used)
        memmove(target->data + begin, strip->data + strip->begin, used);
    target->begin = begin;
    target->end = begin + used;
    if (target != strip) {
        *memory += weigh_strip(target);
        drop_strip(place, memory);
        *place = target;
    }
}

/* Add `size` bytes at an offset, and return their address: there is nothing in them yet. Return
   NULL with an exception, and change nothing, if there is no memory. */
static unsigned char *
widen(Strip **place, size_t at, size_t size, Py_ssize_t *memory)
{
    Strip *strip = *place;
    size_t used = used_size(strip), rest = used - at, needed = used + size;
    int is_left = at < rest;
    if (strip == NULL || (is_left ? strip->begin : strip->room - strip->end) < size) {
        if (strip != NULL && strip->room >= needed + needed / 16) {
            /* The other end has enough, and keeps half of it. */
            size_t free = (strip->room - needed) / 2 & ~(size_t)15;
            move_strip(place, strip, is_left ? size + free : free, memory);
        } else {
            strip = make_strip(needed);
            if (strip == NULL) {
                PyErr_NoMemory();
                return NULL;
            }
            move_strip(place, strip, is_left ? strip->room - used : 0, memory);
        }
    }
    unsigned char *begin = strip->data + strip->begin;
    if (is_left) {
        if (at)
            memmove(begin - size, begin, at);
        strip->begin -= size;
        return begin - size + at;
    }
    if (rest)
        memmove(begin + at + size, begin + at, rest);
    strip->end += size;
    return begin + at;
}

/* Remove `size` bytes at an offset. A strip without bytes becomes NULL. */
static void
narrow(Strip **place, size_t at, size_t size, Py_ssize_t *memory)
{
    Strip *strip = *place;
    unsigned char *begin = strip->data + strip->begin;
    size_t used = used_size(strip) - size, rest = used - at;
    if (at < rest) {
        if (at)
            memmove(begin + size, begin, at);
        strip->begin += size;
    } else {
        if (rest)
            memmove(begin + at, begin + at + size, rest);
        strip->end -= size;
    }
    if (!used) {
        drop_strip(place, memory);
    } else if (used + 32 < strip->room / 2) {
        Strip *smaller = make_strip(used);
        if (smaller != NULL)
            move_strip(place, smaller, 0, memory);
    }
}

/* Return a copy, or NULL with an exception. */
static Strip *
copy_strip(const Strip *strip)
{
    Strip *copy = PyMem_Malloc(sizeof(Strip) + strip->room);
    if (copy == NULL)
        return (Strip *)PyErr_NoMemory();
    *copy = (Strip){strip->room, strip->begin, strip->end};
    memcpy(copy->data + copy->begin, strip->data + strip->begin, used_size(strip));
    return copy;
}
