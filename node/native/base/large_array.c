#include "base/large_array.h"

#include "base/huge_pages.h"

#define LARGE_ARRAY_MIN_MAPPED_BYTES ((size_t)4 << 20)

void
large_array_free(void *array, int is_mapped)
{
    assert(array != NULL || !is_mapped);
    (void)is_mapped;
#ifdef HUGE_PAGES_SUPPORTED
    if (is_mapped) {
        munmap(array, LARGE_ARRAY_MAX_BYTES);
        return;
    }
#endif
    PyMem_Free(array);
}

#ifdef HUGE_PAGES_SUPPORTED

/* Resize an array that has its own range of addresses, by committing or releasing pages. Return 0
   if out of memory. */
static int
large_array_resize_mapped(char *array, size_t old_size, size_t new_size)
{
    old_size = (old_size + HUGE_PAGE_BYTES - 1) / HUGE_PAGE_BYTES * HUGE_PAGE_BYTES;
    new_size = (new_size + HUGE_PAGE_BYTES - 1) / HUGE_PAGE_BYTES * HUGE_PAGE_BYTES;
    if (new_size > old_size)
        return huge_pages_commit(array + old_size, new_size - old_size);
    if (new_size < old_size)
        madvise(array + new_size, old_size - new_size, MADV_DONTNEED);
    return 1;
}

#endif

void *
large_array_resize(void *array, size_t old_size, size_t new_size, char *is_mapped)
{
    assert(!*is_mapped || (array != NULL && new_size <= LARGE_ARRAY_MAX_BYTES));
#ifdef HUGE_PAGES_SUPPORTED
    if (*is_mapped && new_size >= LARGE_ARRAY_MIN_MAPPED_BYTES / 2)
        return large_array_resize_mapped(array, old_size, new_size) ? array : NULL;
    char *range = *is_mapped || new_size < LARGE_ARRAY_MIN_MAPPED_BYTES
                      ? NULL
                      : huge_pages_reserve(LARGE_ARRAY_MAX_BYTES);
    if (range != NULL && !large_array_resize_mapped(range, 0, new_size)) {
        munmap(range, LARGE_ARRAY_MAX_BYTES);
        range = NULL;
    }
    /* realloc() would keep a block from before slabs_install() in the C library's heap. */
    if (*is_mapped || range != NULL || new_size < LARGE_ARRAY_MIN_MAPPED_BYTES) {
        void *other = range == NULL ? PyMem_Malloc(new_size) : range;
        if (other != NULL) {
            if (old_size)
                memcpy(other, array, Py_MIN(old_size, new_size));
            large_array_free(array, *is_mapped);
            *is_mapped = range != NULL;
        }
        return other;
    }
#else
    (void)old_size, (void)is_mapped;
#endif
    return PyMem_Realloc(array, new_size);
}
