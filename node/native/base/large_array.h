/* Arrays that can grow to gigabytes without being moved.

   A small array is a block of PyMem_Malloc(), so keys can reuse the pages that it outgrows. A large
   one gets a range of addresses to itself, backed by huge pages, and grows by committing more of
   it:

       | committed: the array | reserved, up to LARGE_ARRAY_MAX_BYTES ...            |

   Moving the array of a hundred million keys would stall the server, and huge pages make lookups
   miss the TLB less often. The caller keeps a flag for each array, initially 0, that says whether
   the array has its own range of addresses. */

#ifndef SENTRIO_BASE_LARGE_ARRAY_H
#define SENTRIO_BASE_LARGE_ARRAY_H

#include "base/platform.h"

#define LARGE_ARRAY_MAX_BYTES ((size_t)64 << 30)

/* Resize an array like realloc(), and update `*is_mapped`, the flag that says whether the array has
   its own range of addresses. Sizes are in bytes. If out of memory, return NULL and leave the array
   as it is. */
void *large_array_resize(void *array, size_t old_size, size_t new_size, char *is_mapped);

/* Free an array, which may be NULL. */
void large_array_free(void *array, int is_mapped);

#endif
