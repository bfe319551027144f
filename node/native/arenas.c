/* The extension `arenas`: puts Python's objects into huge pages, where Linux offers them. With ten
   million keys, a fork then takes 5 ms instead of 14.

   Python's allocator gets its memory in arenas. The first few come from the default allocator, so
   that small servers stay small. The others come from one reserved range:

       | huge page 0     | huge page 1     | ... | not committed yet ...
       | arena | arena   | arena | free    |     ^ arenas_page_count */

#include "base/platform.h"

#include "base/huge_pages.h"
#include "base/pyutil.h"

#ifdef HUGE_PAGES_SUPPORTED

#define ARENAS_RANGE_BYTES ((size_t)1 << 40)
#define ARENAS_MAX_DEFAULT_BYTES ((size_t)16 << 20)
#define ARENAS_MAX_PER_PAGE 8 /* the bits of a mask */

static PyObjectArenaAllocator arenas_default;
static size_t arenas_default_bytes; /* currently allocated from it */

static char *arenas_range;
static size_t arenas_size;       /* of each arena in the range; 0 before the first one */
static size_t arenas_page_count; /* committed so far */
static size_t arenas_first_free; /* No page before this one has a free arena. */
/* For each page, a bit for each free arena. */
static unsigned char arenas_free_masks[ARENAS_RANGE_BYTES / HUGE_PAGE_BYTES];

/* Return the mask of a page that is entirely free. */
static unsigned char
arenas_all_free(void)
{
    return (unsigned char)((1u << HUGE_PAGE_BYTES / arenas_size) - 1);
}

/* Return the first free arena, so that one huge page is filled before the next is touched. */
static void *
arenas_alloc(void *Py_UNUSED(context), size_t size)
{
    if (arenas_default_bytes < ARENAS_MAX_DEFAULT_BYTES || (arenas_size && size != arenas_size)
        || HUGE_PAGE_BYTES % size || HUGE_PAGE_BYTES / size > ARENAS_MAX_PER_PAGE) {
        void *arena = arenas_default.alloc(arenas_default.ctx, size);
        arenas_default_bytes += arena == NULL ? 0 : size;
        return arena;
    }
    arenas_size = size;
    while (arenas_first_free < arenas_page_count && !arenas_free_masks[arenas_first_free])
        arenas_first_free++;
    char *page = arenas_range + arenas_first_free * HUGE_PAGE_BYTES;
    if (arenas_first_free == arenas_page_count) {
        if (arenas_page_count == ARENAS_RANGE_BYTES / HUGE_PAGE_BYTES
            || !huge_pages_commit(page, HUGE_PAGE_BYTES))
            return arenas_default.alloc(arenas_default.ctx, size);
        arenas_free_masks[arenas_page_count++] = arenas_all_free();
    }
    assert(arenas_free_masks[arenas_first_free] != 0);
    int index = __builtin_ctz(arenas_free_masks[arenas_first_free]);
    arenas_free_masks[arenas_first_free] &= ~(1u << index);
    return page + index * size;
}

static void
arenas_free(void *Py_UNUSED(context), void *arena, size_t size)
{
    size_t offset = (uintptr_t)arena - (uintptr_t)arenas_range, page = offset / HUGE_PAGE_BYTES;
    if (page >= arenas_page_count) {
        arenas_default_bytes -= Py_MIN(size, arenas_default_bytes); /* Some were never counted. */
        arenas_default.free(arenas_default.ctx, arena, size);
        return;
    }
    assert(size == arenas_size
           && !(arenas_free_masks[page] & 1u << offset % HUGE_PAGE_BYTES / size));
    arenas_free_masks[page] |= 1u << offset % HUGE_PAGE_BYTES / size;
    arenas_first_free = Py_MIN(arenas_first_free, page);
    /* Freeing a huge page in parts leaves a table of small pages, which would be used to fill it
       again. Since 6.14, Linux drops that table if the whole page is freed at once. */
    if (arenas_free_masks[page] == arenas_all_free())
        madvise(arenas_range + page * HUGE_PAGE_BYTES, HUGE_PAGE_BYTES, MADV_DONTNEED);
    else
        madvise(arena, size, MADV_DONTNEED);
}

#endif

static PyObject *
arenas_use_huge_pages(PyObject *Py_UNUSED(module), PyObject *Py_UNUSED(ignored))
{
#ifdef HUGE_PAGES_SUPPORTED
    if (arenas_range != NULL)
        Py_RETURN_TRUE;
    arenas_range = huge_pages_reserve(ARENAS_RANGE_BYTES);
    if (arenas_range == NULL)
        Py_RETURN_FALSE;
    PyObject_GetArenaAllocator(&arenas_default);
    PyObjectArenaAllocator ours = {NULL, arenas_alloc, arenas_free};
    PyObject_SetArenaAllocator(&ours);
    Py_RETURN_TRUE;
#else
    Py_RETURN_FALSE;
#endif
}

static PyMethodDef module_functions[] = {
    PY_METHOD("use_huge_pages", arenas_use_huge_pages, METH_NOARGS),
    {0},
};

static PyModuleDef module_definition = {
    PyModuleDef_HEAD_INIT,
    .m_name = "sentrio.node.native.arenas",
    .m_size = -1,
    .m_methods = module_functions,
};

PyMODINIT_FUNC
PyInit_arenas(void)
{
    return PyModule_Create(&module_definition);
}
