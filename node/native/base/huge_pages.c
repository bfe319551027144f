#include "base/huge_pages.h"

#include <sys/utsname.h>

#ifdef HUGE_PAGES_SUPPORTED

char *
huge_pages_reserve(size_t size)
{
    assert(size % HUGE_PAGE_BYTES == 0);
    struct utsname system;
    int major = 0, minor = 0;
    if (uname(&system) || sscanf(system.release, "%d.%d", &major, &minor) != 2 || major < 5
        || (major == 5 && minor < 8))
        return NULL;
    char *range = mmap(NULL, size + HUGE_PAGE_BYTES, PROT_NONE,
                       MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
    if (range == MAP_FAILED)
        return NULL;
    size_t before = (HUGE_PAGE_BYTES - (size_t)range % HUGE_PAGE_BYTES) % HUGE_PAGE_BYTES;
    if (before)
        munmap(range, before);
    munmap(range + before + size, HUGE_PAGE_BYTES - before);
    if (!madvise(range + before, size, MADV_HUGEPAGE))
        return range + before;
    munmap(range + before, size);
    return NULL;
}

int
huge_pages_commit(char *from, size_t size)
{
    assert((uintptr_t)from % HUGE_PAGE_BYTES == 0 && size % HUGE_PAGE_BYTES == 0);
    return !mprotect(from, size, PROT_READ | PROT_WRITE);
}

#endif
