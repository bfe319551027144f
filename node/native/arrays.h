/* The arrays of the key table. A large one has a range of addresses of its own, in huge pages. So
   it grows without being moved, which takes long for a hundred million keys, and a look-up misses
   the cache less often. */

#include "pages.h"

#define LARGE_ARRAY ((size_t)4 << 20) /* bytes */
#define RANGE ((size_t)64 << 30)      /* bytes; more than any array can have */

static void
free_array(void *array, int is_reserved)
{
#ifdef HAS_HUGE_PAGES
    if (is_reserved) {
        munmap(array, RANGE);
        return;
    }
#endif
    PyMem_RawFree(array);
}

#ifdef HAS_HUGE_PAGES

/* Let an array in a range have another size. Return 0 if there is no memory. */
static int
resize_range(char *array, size_t before, size_t after)
{
    before = (before + HUGE - 1) / HUGE * HUGE;
    after = (after + HUGE - 1) / HUGE * HUGE;
    if (after > before)
        return commit_range(array + before, after - before);
    if (after < before)
        madvise(array + after, before - after, MADV_DONTNEED);
    return 1;
}

#endif

/* Return an array with its first bytes and another size, or NULL if there is no memory; then the
   old one remains. `is_reserved` tells whether it is in a range. */
static void *
resize_array(void *array, size_t before, size_t after, char *is_reserved)
{
#ifdef HAS_HUGE_PAGES
    if (*is_reserved && after >= LARGE_ARRAY / 2)
        return resize_range(array, before, after) ? array : NULL;
    char *range = *is_reserved || after < LARGE_ARRAY ? NULL : reserve_range(RANGE);
    if (range != NULL && !resize_range(range, 0, after)) {
        munmap(range, RANGE);
        range = NULL;
    }
    if (*is_reserved || range != NULL) {
        void *other = range == NULL ? PyMem_RawMalloc(after) : range;
        if (other != NULL) {
            memcpy(other, array, Py_MIN(before, after));
            free_array(array, *is_reserved);
            *is_reserved = range != NULL;
        }
        return other;
    }
#endif
    return PyMem_RawRealloc(array, after);
}
