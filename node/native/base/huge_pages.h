/* Address ranges that the kernel backs with transparent huge pages.

   fork() copies one page table entry per page while clients wait, so fewer pages mean a shorter
   pause. A write to a huge page after a fork splits it and copies 4 kB as usual. Linux before 5.8
   copied the whole huge page, so huge pages are not used on those kernels.

   The functions exist only if HUGE_PAGES_SUPPORTED is defined. */

#ifndef SENTRIO_BASE_HUGE_PAGES_H
#define SENTRIO_BASE_HUGE_PAGES_H

#include "base/platform.h"

#include <sys/mman.h>

#define HUGE_PAGE_BYTES ((size_t)2 << 20)

#if defined(MADV_HUGEPAGE) && UINTPTR_MAX > UINT32_MAX
#define HUGE_PAGES_SUPPORTED

/* Reserve an aligned range of addresses, which is inaccessible until it is committed. Return NULL
   if huge pages are not available. Release the range with munmap(). */
char *huge_pages_reserve(size_t size);

/* Make whole huge pages of a reserved range accessible. Return 0 if out of memory. */
int huge_pages_commit(char *from, size_t size);

#endif

#endif
