/* Puts the data into huge pages, where Linux offers them. With ten million keys, a fork then takes
   5 ms instead of 14.

   Python's allocator gets its memory in arenas. After the first FEW of them, so that small servers
   remain small, they come from one range of addresses, which the system fills with huge pages. */

#define PY_SSIZE_T_CLEAN
#include <Python.h>

#include "pages.h"

#define RANGE ((size_t)1 << 40)
#define FEW ((size_t)16 << 20) /* bytes */

#ifdef HAS_HUGE_PAGES

#define MOST_PARTS 8 /* arenas in a huge page */

static PyObjectArenaAllocator before;
static size_t size_before; /* of the arenas from elsewhere */
static size_t arena_size;

static char *begin;
static size_t pages; /* of the range that were used at some time */
/* For each of them, a bit for each arena that is free. */
static unsigned char spare[RANGE / HUGE];
static size_t lowest; /* no page below this one has a free arena */

static unsigned char
all_parts(void)
{
    return (unsigned char)((1u << HUGE / arena_size) - 1);
}

/* Return the first free arena, so that one huge page is filled before the next is touched. */
static void *
allocate(void *context, size_t size)
{
    if (size_before < FEW || (arena_size && size != arena_size) || HUGE % size
        || HUGE / size > MOST_PARTS) {
        void *arena = before.alloc(before.ctx, size);
        size_before += arena == NULL ? 0 : size;
        return arena;
    }
    arena_size = size;
    while (lowest < pages && !spare[lowest])
        lowest++;
    char *page = begin + lowest * HUGE;
    if (lowest == pages) {
        if (pages == RANGE / HUGE || !commit_range(page, HUGE))
            return before.alloc(before.ctx, size);
        spare[pages++] = all_parts();
    }
    int part = __builtin_ctz(spare[lowest]);
    spare[lowest] &= ~(1u << part);
    return page + part * size;
}

static void
release(void *context, void *arena, size_t size)
{
    size_t offset = (uintptr_t)arena - (uintptr_t)begin, page = offset / HUGE;
    if (page >= pages) {
        size_before -= Py_MIN(size, size_before); /* Some are older than the range. */
        before.free(before.ctx, arena, size);
        return;
    }
    spare[page] |= 1u << offset % HUGE / size;
    lowest = Py_MIN(lowest, page);
    /* A huge page that is freed in parts leaves a table of small pages, with which it would be
       filled again. Since 6.14, Linux drops the table if it is told to free the whole. */
    if (spare[page] == all_parts())
        madvise(begin + page * HUGE, HUGE, MADV_DONTNEED);
    else
        madvise(arena, size, MADV_DONTNEED);
}

#endif

static PyObject *
use_huge_pages(PyObject *module, PyObject *nothing)
{
#ifdef HAS_HUGE_PAGES
    if (begin != NULL)
        Py_RETURN_TRUE;
    begin = reserve_range(RANGE);
    if (begin == NULL)
        Py_RETURN_FALSE;
    PyObject_GetArenaAllocator(&before);
    PyObjectArenaAllocator ours = {NULL, allocate, release};
    PyObject_SetArenaAllocator(&ours);
    Py_RETURN_TRUE;
#else
    Py_RETURN_FALSE;
#endif
}

static PyMethodDef functions[] = {
    {"use_huge_pages", use_huge_pages, METH_NOARGS, NULL},
    {NULL, NULL, 0, NULL},
};

static struct PyModuleDef definition = {
    PyModuleDef_HEAD_INIT,
    .m_name = "sentrio.node.native.arenas",
    .m_size = -1,
    .m_methods = functions,
};

PyMODINIT_FUNC
PyInit_arenas(void)
{
    return PyModule_Create(&definition);
}
