/* The page allocator: allocates runs of 4 kB pages from one reserved range of addresses, and
   returns free pages to the system.

       | chunk 0: 512 pages      | chunk 1                 | ... | not committed yet ...
       | run | free | run        | run        | dirty | run |

   A free page is *dirty* until it is released to the system. An allocation takes the lowest free
   run that fits, so the end of the range empties first. A binary tree over the bitmap of free pages
   finds that run.

   Chunks are huge pages (huge_pages.h), with two exceptions. The first few chunks use small pages,
   so that a small server stays small. Chunks with released pages also use small pages, because the
   kernel would otherwise fill the released pages again. */

#ifndef SENTRIO_MEMORY_PAGES_H
#define SENTRIO_MEMORY_PAGES_H

#include "base/platform.h"

#define PAGES_UNIT_BYTES ((size_t)4096)

extern char *pages_base;
extern size_t pages_range_bytes; /* 0 before pages_init() */
extern size_t pages_used_count, pages_dirty_count;

/* Map zeroed memory that takes space only where it is written. Return NULL on failure. */
void *pages_map_table(size_t size);

/* Reserve the allocator's range of addresses. Return 0 on failure. No function in this file sets an
   exception. */
int pages_init(void);

/* Return the address of `count` consecutive pages, or NULL if out of memory. */
char *pages_alloc(size_t count);

/* Free `count` consecutive pages. They become dirty: free, but not yet released to the system. */
void pages_free(char *run, size_t count);

/* Find the last 2 MB chunk that has dirty pages (free, but not yet released), and release its free
   pages to the system. Return how many of them were dirty. */
size_t pages_release_chunk(void);

#endif
