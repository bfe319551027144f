/* Ranges of addresses that the system fills with huge pages.

   A fork copies an entry for each page of the process, and clients wait meanwhile. If one side
   writes to a huge page after a fork, the kernel splits it, and copies 4 kB as usual. Before
   Linux 5.8, it copied all of it. */

#define HUGE ((size_t)2 << 20)

#ifdef __linux__
#include <stdio.h>
#include <sys/mman.h>
#include <sys/utsname.h>
#endif

#if defined(MADV_HUGEPAGE) && UINTPTR_MAX > UINT32_MAX
#define HAS_HUGE_PAGES

/* Return the start of a range that is aligned to huge pages, or NULL. Its memory cannot be used
   before `commit_range`. */
static char *
reserve_range(size_t size)
{
    struct utsname system;
    int major = 0, minor = 0;
    if (uname(&system) || sscanf(system.release, "%d.%d", &major, &minor) != 2 || major < 5
        || (major == 5 && minor < 8))
        return NULL;
    char *range =
        mmap(NULL, size + HUGE, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
    if (range == MAP_FAILED)
        return NULL;
    size_t before = (HUGE - (size_t)range % HUGE) % HUGE;
    if (before)
        munmap(range, before);
    munmap(range + before + size, HUGE - before);
    if (!madvise(range + before, size, MADV_HUGEPAGE))
        return range + before;
    munmap(range + before, size);
    return NULL;
}

/* Let a part of a range, of whole huge pages, be used. Return 0 if there is no memory. */
static int
commit_range(char *from, size_t size)
{
    return !mprotect(from, size, PROT_READ | PROT_WRITE);
}

#endif
