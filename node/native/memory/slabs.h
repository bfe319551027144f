/* The allocator for Python's objects and our containers. Unlike the allocators of Python and the C
   library, it can tell which blocks keep pages from being returned to the system.

   A slab is a run of pages (pages.h):

       | header | block | free block | block | never used ... |

   The blocks of a slab have one of 160 sizes: the multiples of 8 up to 512 bytes, and then 16 sizes
   for each doubling. Python's objects are aligned to 16 bytes, so only slabs_alloc_words() uses the
   odd multiples. A block of more than 32 kB is a slab of its own. Blocks of more than 4 MB, and
   blocks that were allocated before slabs_install(), belong to the previous allocator. Callers hold
   the GIL.

   In a build with AddressSanitizer, free blocks and a margin after each block are poisoned. */

#ifndef SENTRIO_MEMORY_SLABS_H
#define SENTRIO_MEMORY_SLABS_H

#include "base/platform.h"

extern size_t slabs_unused_bytes; /* the total size of all free blocks */

/* Serve PyMem_Malloc() and PyObject_Malloc() from now on. Return 0 if there is no address space. */
int slabs_install(void);

/* Like PyObject_Malloc(), for `count` words of 8 bytes, at least two. The block is aligned only to
   a word, which saves four bytes on average. Free it with PyObject_Free(). */
void *slabs_alloc_words(size_t count);

/* Return whether an address lies in a sparse slab. A slab is sparse if more than a sixteenth of it
   is free, unless new blocks are currently allocated from it. Reallocating all blocks in sparse
   slabs leaves the slabs full or empty. Without slabs_install(), as with PYTHONMALLOC=malloc, every
   address counts as sparse. */
int slabs_is_sparse(const void *address);

/* Free the empty slab that each size class keeps in reserve. */
void slabs_free_spares(void);

#endif
