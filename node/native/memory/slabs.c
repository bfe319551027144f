#include "memory/slabs.h"

#include "memory/pages.h"

#define SLABS_CLASS_COUNT 160
#define SLABS_WORD_BYTES 8
#define SLABS_ALIGNMENT 16 /* of the blocks that Python asks for */
#define SLABS_MAX_CLASS_BYTES 32768
#define SLABS_MAX_BLOCK_BYTES ((size_t)4 << 20)
#define SLABS_MIN_PAGES 4

#ifdef WITH_ADDRESS_SANITIZER
#include <sanitizer/asan_interface.h>
#define SLABS_REDZONE_BYTES 16
#define SLABS_QUARANTINE_BLOCKS 4096
/* Marks a function that uses the list of free blocks, which lies in poisoned memory. */
#define SLABS_UNCHECKED __attribute__((no_sanitize("address")))
#else
#define SLABS_UNCHECKED
#endif

typedef struct Slab {
    _Alignas(16) void *free;      /* a list of free blocks, each pointing to the next */
    struct Slab *next, *previous; /* links in the size class's ring; `next` is NULL if unlinked */
    uint32_t block_size, page_count;
    /* Numbers of blocks. The free list is built lazily: only the first `listed` blocks have ever
       been put into it. */
    uint32_t used, listed, capacity;
} Slab;

typedef struct {
    /* The head of the circular list of this size class's slabs that have free blocks. It is also
       the template for the header of a new slab. */
    Slab ring;
    Slab *spare; /* the last slab that became empty, or NULL */
} SlabsClass;

size_t slabs_unused_bytes;
static SlabsClass slabs_classes[SLABS_CLASS_COUNT];
static uint8_t slabs_class_indexes[SLABS_MAX_CLASS_BYTES / SLABS_WORD_BYTES];
/* For each page in which a block starts, the index of that page within its slab. */
static uint8_t *slabs_page_offsets;
static PyMemAllocatorEx slabs_previous[2];

static inline SlabsClass *
slabs_class_of(size_t size)
{
    return &slabs_classes[slabs_class_indexes[(size - 1) / SLABS_WORD_BYTES]];
}

/* Return the slab of a block, or NULL if another allocator owns the block. */
static inline Slab *
slabs_find(const void *block)
{
    size_t offset = (uintptr_t)block - (uintptr_t)pages_base, page = offset / PAGES_UNIT_BYTES;
    if (UNLIKELY(offset >= pages_range_bytes))
        return NULL;
    return (Slab *)(pages_base + (page - slabs_page_offsets[page]) * PAGES_UNIT_BYTES);
}

static void
slabs_link(Slab *slab, Slab *ring)
{
    slab->previous = ring;
    slab->next = ring->next;
    ring->next = slab->next->previous = slab;
}

static void
slabs_unlink(Slab *slab)
{
    slab->previous->next = slab->next;
    slab->next->previous = slab->previous;
    slab->next = NULL;
}

/* Allocate a slab and initialize it with this header. Return NULL if out of memory. */
static Slab *
slabs_create(Slab header)
{
    Slab *slab = (Slab *)pages_alloc(header.page_count);
    if (slab == NULL)
        return NULL;
#ifdef WITH_ADDRESS_SANITIZER
    ASAN_POISON_MEMORY_REGION(slab, header.page_count * PAGES_UNIT_BYTES);
    ASAN_UNPOISON_MEMORY_REGION(slab, sizeof *slab);
#endif
    *slab = header;
    uint8_t *offsets = slabs_page_offsets + ((char *)slab - pages_base) / PAGES_UNIT_BYTES;
    for (size_t at = 0; at < (header.block_size > SLABS_MAX_CLASS_BYTES ? 1 : header.page_count);
         at++)
        offsets[at] = at;
    return slab;
}

/* Make sure that the first slab in a size class's ring has a free list that is not empty. Return 0
   if out of memory. */
static SLABS_UNCHECKED int
slabs_refill(Slab *ring)
{
    while (ring->next != ring && ring->next->used == ring->next->capacity)
        slabs_unlink(ring->next);
    Slab *slab = ring->next;
    if (slab == ring) {
        if ((slab = slabs_create(*ring)) == NULL)
            return 0;
        slabs_link(slab, ring);
        slabs_unused_bytes += slab->capacity * slab->block_size;
    }
    /* Add only about one page of blocks to the free list, so that the other pages stay untouched
       and need no physical memory yet. */
    if (slab->free == NULL) {
        size_t count =
            Py_MIN(PAGES_UNIT_BYTES / slab->block_size + 1, slab->capacity - slab->listed);
        char *block = slab->free = (char *)(slab + 1) + slab->listed * slab->block_size;
        for (slab->listed += count; count--; block += slab->block_size)
            *(void **)block = count ? block + slab->block_size : NULL;
    }
    return 1;
}

static void *slabs_take(void *context, size_t size);

static __attribute__((noinline)) void *
slabs_malloc_slowly(PyMemAllocatorEx *previous, size_t size)
{
    if (size <= SLABS_MAX_CLASS_BYTES) {
        if (!size || slabs_refill(&slabs_class_of(size)->ring))
            return slabs_take(previous, size ? size : SLABS_ALIGNMENT);
    } else if (size <= SLABS_MAX_BLOCK_BYTES) {
        size_t pages = (sizeof(Slab) + size - 1) / PAGES_UNIT_BYTES + 1;
        Slab *slab = slabs_create((Slab){.block_size = pages * PAGES_UNIT_BYTES - sizeof(Slab),
                                         .page_count = pages,
                                         .used = 1,
                                         .capacity = 1});
        if (slab != NULL)
            return slab + 1;
    }
    return previous->malloc(previous->ctx, size);
}

/* Allocate a block of the smallest size class that fits, whatever its alignment. */
static SLABS_UNCHECKED void *
slabs_take(void *context, size_t size)
{
    Slab *slab;
    if (UNLIKELY(size - 1 >= SLABS_MAX_CLASS_BYTES
                 || (slab = slabs_class_of(size)->ring.next)->free == NULL))
        return slabs_malloc_slowly(context, size);
    void *block = slab->free;
    slab->free = *(void **)block;
    slab->used++;
    slabs_unused_bytes -= slab->block_size;
    return block;
}

static void *
slabs_malloc(void *context, size_t size)
{
    return slabs_take(context, (size + SLABS_ALIGNMENT - 1) & -(size_t)SLABS_ALIGNMENT);
}

/* Make `slab`, which may be NULL, the spare of a size class: the one empty slab that is kept for
   reuse. Free the former spare if it is still empty. */
static void
slabs_replace_spare(SlabsClass *class, Slab *slab)
{
    Slab *former = class->spare;
    class->spare = slab;
    if (former != NULL && former != slab && !former->used) {
        slabs_unlink(former);
        slabs_unused_bytes -= former->capacity * former->block_size;
        pages_free((char *)former, former->page_count);
    }
}

/* Finish freeing a block whose slab was full or is now empty. */
static __attribute__((noinline)) void
slabs_update(Slab *slab)
{
    if (slab->block_size > SLABS_MAX_CLASS_BYTES) {
        slabs_unused_bytes -= slab->block_size;
        pages_free((char *)slab, slab->page_count);
        return;
    }
    SlabsClass *class = slabs_class_of(slab->block_size);
    if (slab->next == NULL)
        /* Allocate from this slab next, because the block that was just freed is in the CPU
           cache. */
        slabs_link(slab, &class->ring);
    if (!slab->used)
        slabs_replace_spare(class, slab);
}

static SLABS_UNCHECKED void
slabs_free(void *context, void *block)
{
    PyMemAllocatorEx *previous = context;
    Slab *slab = slabs_find(block);
    if (slab == NULL) {
        previous->free(previous->ctx, block);
        return;
    }
    assert(slab->used > 0 && ((char *)block - (char *)(slab + 1)) % slab->block_size == 0);
    *(void **)block = slab->free;
    slab->free = block;
    slabs_unused_bytes += slab->block_size;
    if (UNLIKELY(!--slab->used || slab->next == NULL))
        slabs_update(slab);
}

static void *
slabs_calloc(void *context, size_t count, size_t size)
{
    PyMemAllocatorEx *previous = context;
    if (count * size > SLABS_MAX_BLOCK_BYTES) /* Python has checked for overflow. */
        return previous->calloc(previous->ctx, count, size);
    void *block = slabs_malloc(context, count * size);
    return block == NULL ? NULL : memset(block, 0, count * size);
}

static void *
slabs_realloc(void *context, void *block, size_t size)
{
    PyMemAllocatorEx *previous = context;
    if (block == NULL)
        return slabs_malloc(context, size);
    const Slab *slab = slabs_find(block);
    if (slab == NULL)
        return previous->realloc(previous->ctx, block, size);
    if (size <= slab->block_size && slab->block_size - size < 16 + slab->block_size / 8)
        return block;
    void *other = slabs_malloc(context, size);
    if (other == NULL)
        return size <= slab->block_size ? block : NULL;
    memcpy(other, block, Py_MIN(size, slab->block_size));
    slabs_free(context, block);
    return other;
}

#ifdef WITH_ADDRESS_SANITIZER
/* AddressSanitizer knows only the blocks of malloc(), so these functions tell it about the blocks
   in slabs. Every byte of a slab is poisoned, except for the header and the bytes that callers have
   asked for. */

static void *
slabs_unpoison(void *block, size_t size)
{
    if (slabs_find(block) != NULL)
        ASAN_UNPOISON_MEMORY_REGION(block, Py_MAX(size, 1));
    return block;
}

static void *
slabs_checked_malloc(void *context, size_t size)
{
    return slabs_unpoison(slabs_malloc(context, size + SLABS_REDZONE_BYTES), size);
}

/* Quarantine a freed block in a queue. If the block were reused immediately, a stale pointer to it
   would seem valid. */
static void
slabs_checked_free(void *context, void *block)
{
    static void *quarantine[SLABS_QUARANTINE_BLOCKS];
    static size_t last;
    const Slab *slab = slabs_find(block);
    if (slab != NULL) {
        (void)*(volatile char *)block; /* This read makes the sanitizer report a double free. */
        ASAN_POISON_MEMORY_REGION(block, slab->block_size);
        void **place = &quarantine[++last % SLABS_QUARANTINE_BLOCKS], *oldest = *place;
        *place = block;
        block = oldest;
    }
    slabs_free(context, block);
}

static void *
slabs_checked_calloc(void *context, size_t count, size_t size)
{
    if (count * size > SLABS_MAX_BLOCK_BYTES)
        return slabs_calloc(context, count, size);
    void *block = slabs_checked_malloc(context, count * size);
    return block == NULL ? NULL : memset(block, 0, count * size);
}

/* Reallocate a block. A block in a slab always moves, so that any use of its old address is
   reported. */
static void *
slabs_checked_realloc(void *context, void *block, size_t size)
{
    const Slab *slab = slabs_find(block);
    if (slab == NULL && block != NULL)
        return slabs_realloc(context, block, size);
    void *other = slabs_checked_malloc(context, size);
    if (other != NULL && block != NULL) {
        const char *end = __asan_region_is_poisoned(block, slab->block_size);
        memcpy(other, block, Py_MIN(size, (size_t)(end - (char *)block)));
        slabs_checked_free(context, block);
    }
    return other;
}

#define SLABS_FUNCTIONS \
    slabs_checked_malloc, slabs_checked_calloc, slabs_checked_realloc, slabs_checked_free
#else
#define SLABS_FUNCTIONS slabs_malloc, slabs_calloc, slabs_realloc, slabs_free
#endif

int
slabs_install(void)
{
    if (slabs_page_offsets != NULL)
        return 1;
    if (!pages_init()
        || !(slabs_page_offsets = pages_map_table(pages_range_bytes / PAGES_UNIT_BYTES)))
        return 0;
    for (size_t index = 0, size = 0; index < SLABS_CLASS_COUNT; index++) {
        size_t step = (size_t)SLABS_WORD_BYTES << (index < 64 ? 0 : index / 16 - 2);
        size_t pages = SLABS_MIN_PAGES;
        memset(slabs_class_indexes + size / SLABS_WORD_BYTES, index, step / SLABS_WORD_BYTES);
        size += step;
        /* Choose the number of pages so that at most 2% of the slab is wasted after its last
           block. */
        while ((pages * PAGES_UNIT_BYTES - sizeof(Slab)) % size > pages * PAGES_UNIT_BYTES / 50)
            pages++;
        assert(pages <= UINT8_MAX);
        Slab *ring = &slabs_classes[index].ring;
        *ring = (Slab){.next = ring,
                       .previous = ring,
                       .block_size = size,
                       .page_count = pages,
                       .capacity = (pages * PAGES_UNIT_BYTES - sizeof(Slab)) / size};
    }
    for (int at = 0; at < 2; at++) {
        PyMemAllocatorDomain domain = at ? PYMEM_DOMAIN_OBJ : PYMEM_DOMAIN_MEM;
        PyMem_GetAllocator(domain, &slabs_previous[at]);
        PyMem_SetAllocator(domain, &(PyMemAllocatorEx){&slabs_previous[at], SLABS_FUNCTIONS});
    }
    return 1;
}

void *
slabs_alloc_words(size_t count)
{
    assert(count >= 2);
    size_t size = count * SLABS_WORD_BYTES;
    if (slabs_page_offsets == NULL)
        return PyObject_Malloc(size);
    void *context = &slabs_previous[1]; /* that of PYMEM_DOMAIN_OBJ */
#ifdef WITH_ADDRESS_SANITIZER
    return slabs_unpoison(slabs_take(context, size + SLABS_REDZONE_BYTES), size);
#else
    return slabs_take(context, size);
#endif
}

int
slabs_is_sparse(const void *address)
{
    const Slab *slab = slabs_find(address);
    if (slab == NULL)
        return slabs_page_offsets == NULL;
    return (slab->capacity - slab->used) * 16 > slab->capacity
           && slab != slabs_class_of(slab->block_size)->ring.next;
}

void
slabs_free_spares(void)
{
    for (size_t index = 0; index < SLABS_CLASS_COUNT; index++)
        slabs_replace_spare(&slabs_classes[index], NULL);
}
