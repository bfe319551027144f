#include "memory/pages.h"

#include "base/huge_pages.h"

#define PAGES_PER_CHUNK (HUGE_PAGE_BYTES / PAGES_UNIT_BYTES)
/* The first chunks of the range never use huge pages, so that a small server stays small. */
#define PAGES_SMALL_CHUNKS 16
/* The limit for the number of 2 MB chunks that use small pages instead of a huge page. Each such
   chunk may add two memory mappings, and Linux allows a process 65,530 mappings. */
#define PAGES_MAX_SPLIT_CHUNKS 16384
/* A chunk that was split into small pages becomes a huge page again when it has at most this many
   free pages. */
#define PAGES_MAX_FREE_IN_HUGE 16
#define PAGES_MAPPING (MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE)
#ifdef HUGE_PAGES_SUPPORTED
#define PAGES_ADVISE(from, size, huge) madvise(from, size, (huge) ? MADV_HUGEPAGE : MADV_NOHUGEPAGE)
#else
#define PAGES_ADVISE(from, size, huge)
#endif

/* The lengths of the first, the longest and the last run of free pages in the part of the range
   that a node of the tree covers. */
typedef struct {
    uint32_t first, longest, last; /* `first` and `last` are 0 if the page at that end is in use. */
} PagesRuns;

char *pages_base;
size_t pages_range_bytes, pages_used_count, pages_dirty_count;

static uint64_t *pages_free_bits, *pages_dirty_bits;
static size_t pages_word_count; /* the words in each bitmap; a power of two */
static PagesRuns *pages_tree;   /* Node n has the children 2n and 2n + 1. A leaf covers a word. */
static char *pages_is_split;    /* for each chunk, whether it has been split into small pages */
static size_t pages_chunk_count, pages_split_count, pages_first_huge;
static size_t pages_dirty_end; /* No chunk at this index or above has dirty pages. */

void *
pages_map_table(size_t size)
{
    void *table = mmap(NULL, size, PROT_READ | PROT_WRITE, PAGES_MAPPING, -1, 0);
    PAGES_ADVISE(table, size, 0);
    return table == MAP_FAILED ? NULL : table;
}

int
pages_init(void)
{
    uint64_t ram = (uint64_t)sysconf(_SC_PHYS_PAGES) * sysconf(_SC_PAGESIZE), size = 1 << 30;
    while (size < 4 * ram && size < (uint64_t)1 << 43)
        size *= 2;
    size_t words = pages_word_count = size / PAGES_UNIT_BYTES / 64;
    if (size > SIZE_MAX / 2 || !(pages_free_bits = pages_map_table(2 * words * sizeof(uint64_t)))
        || !(pages_tree = pages_map_table(2 * words * sizeof *pages_tree))
        || !(pages_is_split = pages_map_table(size / HUGE_PAGE_BYTES)))
        return 0;
    pages_dirty_bits = pages_free_bits + words;
#ifdef HUGE_PAGES_SUPPORTED
    pages_base = huge_pages_reserve(size);
#endif
    pages_first_huge = pages_base == NULL ? size / HUGE_PAGE_BYTES : PAGES_SMALL_CHUNKS;
    if (pages_base == NULL
        && (pages_base = mmap(NULL, size, PROT_NONE, PAGES_MAPPING, -1, 0)) == MAP_FAILED)
        return 0;
    PAGES_ADVISE(pages_base, pages_first_huge * HUGE_PAGE_BYTES, 0);
    pages_range_bytes = size;
    return 1;
}

/* Update the lengths of the free runs in `pages_tree` after a word of `pages_free_bits` has
   changed. */
static void
pages_summarize(size_t word)
{
    uint64_t bits = pages_free_bits[word];
    PagesRuns runs = {64, 64, 64};
    if (~bits)
        for (runs = (PagesRuns){__builtin_ctzll(~bits), 0, __builtin_clzll(~bits)}; bits;
             bits &= bits >> 1)
            runs.longest++;
    size_t node = pages_word_count + word;
    for (uint32_t half = 64; node && memcmp(&pages_tree[node], &runs, sizeof runs); half *= 2) {
        pages_tree[node] = runs;
        node /= 2;
        PagesRuns left = pages_tree[2 * node], right = pages_tree[2 * node + 1];
        runs.first = left.first == half ? half + right.first : left.first;
        runs.longest = Py_MAX(Py_MAX(left.longest, right.longest), left.last + right.first);
        runs.last = right.last == half ? half + left.last : right.last;
    }
}

/* Mark consecutive pages as free or as used. They must all be in the opposite state. */
static void
pages_mark(size_t page, size_t count, int is_free, int is_dirty)
{
    for (size_t end = page + count; page < end; page = (page | 63) + 1) {
        size_t word = page / 64, width = Py_MIN(end - page, 64 - page % 64);
        uint64_t mask = UINT64_MAX >> (64 - width) << page % 64;
        assert((pages_free_bits[word] & mask) == (is_free ? 0 : mask));
        pages_free_bits[word] ^= mask;
        pages_dirty_count +=
            is_dirty ? width : -(size_t)__builtin_popcountll(pages_dirty_bits[word] & mask);
        pages_dirty_bits[word] = (pages_dirty_bits[word] & ~mask) | (is_dirty ? mask : 0);
        pages_summarize(word);
    }
}

/* Return how many pages of a 2 MB chunk have their bit set in the bitmap `bits`. */
static size_t
pages_count_in(const uint64_t *bits, size_t chunk)
{
    size_t count = 0;
    for (size_t at = 0; at < PAGES_PER_CHUNK / 64; at++)
        count += __builtin_popcountll(bits[chunk * PAGES_PER_CHUNK / 64 + at]);
    return count;
}

static void
pages_set_split(size_t chunk, int is_split)
{
    if (chunk < pages_first_huge || pages_is_split[chunk] == is_split
        || (is_split && pages_split_count == PAGES_MAX_SPLIT_CHUNKS))
        return;
    pages_is_split[chunk] = is_split;
    pages_split_count += is_split ? 1 : -1;
    PAGES_ADVISE(pages_base + chunk * HUGE_PAGE_BYTES, HUGE_PAGE_BYTES, !is_split);
}

/* Return the first page of the lowest free run of this length, which must exist. */
static size_t
pages_find(size_t count)
{
    size_t node = 1, page = 0;
    for (size_t half = pages_word_count * 32; node < pages_word_count; half /= 2) {
        node *= 2;
        if (pages_tree[node].longest >= count)
            continue;
        page += half;
        if (pages_tree[node].last + pages_tree[node + 1].first >= count)
            return page - pages_tree[node].last;
        node++;
    }
    uint64_t starts = pages_free_bits[page / 64];
    while (--count)
        starts &= starts >> 1;
    return page + __builtin_ctzll(starts);
}

char *
pages_alloc(size_t count)
{
    while (pages_tree[1].longest < count) {
        size_t end = pages_chunk_count * HUGE_PAGE_BYTES;
        if (end == pages_range_bytes
            || mprotect(pages_base + end, HUGE_PAGE_BYTES, PROT_READ | PROT_WRITE))
            return NULL;
        pages_mark(pages_chunk_count++ * PAGES_PER_CHUNK, PAGES_PER_CHUNK, 1, 0);
    }
    size_t page = pages_find(count), chunk = page / PAGES_PER_CHUNK;
    pages_mark(page, count, 0, 0);
    pages_used_count += count;
    if (pages_is_split[chunk] && pages_count_in(pages_free_bits, chunk) <= PAGES_MAX_FREE_IN_HUGE)
        pages_set_split(chunk, 0);
    return pages_base + page * PAGES_UNIT_BYTES;
}

void
pages_free(char *run, size_t count)
{
    size_t page = (run - pages_base) / PAGES_UNIT_BYTES;
    pages_mark(page, count, 1, 1);
    pages_used_count -= count;
    pages_dirty_end = Py_MAX(pages_dirty_end, (page + count - 1) / PAGES_PER_CHUNK + 1);
}

/* Release the pages from `first` to before `end` to the system. The system's pages may be larger
   than ours, and only those that lie entirely within the range are released. */
static void
pages_discard(size_t first, size_t end)
{
    size_t unit = sysconf(_SC_PAGESIZE), from = (first * PAGES_UNIT_BYTES + unit - 1) / unit * unit,
           to = end * PAGES_UNIT_BYTES / unit * unit;
    if (from < to)
#ifdef __linux__
        madvise(pages_base + from, to - from, MADV_DONTNEED);
#else /* On other systems, MADV_DONTNEED leaves the pages resident. */
        mmap(pages_base + from, to - from, PROT_READ | PROT_WRITE, PAGES_MAPPING | MAP_FIXED, -1,
             0);
#endif
}

size_t
pages_release_chunk(void)
{
    size_t count = 0;
    while (pages_dirty_count && !count)
        count = pages_count_in(pages_dirty_bits, --pages_dirty_end);
    if (!count)
        return 0;
    size_t first = pages_dirty_end * PAGES_PER_CHUNK, end = first + PAGES_PER_CHUNK;
    pages_set_split(pages_dirty_end,
                    pages_count_in(pages_free_bits, pages_dirty_end) < PAGES_PER_CHUNK);
    memset(pages_dirty_bits + first / 64, 0, PAGES_PER_CHUNK / 8);
    for (size_t page = first; page <= end; page++) {
        if (page == end || !(pages_free_bits[page / 64] >> page % 64 & 1)) {
            pages_discard(first, page);
            first = page + 1;
        }
    }
    pages_dirty_count -= count;
    return count;
}
