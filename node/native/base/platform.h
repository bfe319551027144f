/* The common prelude of all C files: CPython's API, the standard headers, and compiler macros.

   Python.h sets feature macros, so it must precede all system headers. Every header therefore
   includes this one first. */

#ifndef SENTRIO_BASE_PLATFORM_H
#define SENTRIO_BASE_PLATFORM_H

#define PY_SSIZE_T_CLEAN
#include <Python.h>
#include <structmember.h>

#include <assert.h>
#include <limits.h>
#include <math.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

/* Marks the definition of a function that must be inlined, usually so that it is specialized for a
   constant argument. This also works across units, because setup.py compiles all units of an
   extension as one translation unit. */
#ifdef __clang__
#define FORCE_INLINE __attribute__((always_inline))
#else
#define FORCE_INLINE inline __attribute__((always_inline))
#endif

/* Prefetch the memory at an address. Pass 1 as the second argument if the memory will be written
   to. The empty asm is a side effect, without which GCC 12.2 removes all calls of a function that
   only prefetches. NULL is replaced with a valid address, because the TLB
   never caches an unmapped page, so each prefetch of NULL would walk the page tables. */
#define PREFETCH(address, ...)                                          \
    __extension__({                                                     \
        const void *wanted_ = (address);                                \
        __builtin_prefetch(wanted_ ? wanted_ : Py_None, ##__VA_ARGS__); \
        __asm__ volatile("");                                           \
    })

/* GCC and clang announce AddressSanitizer in different ways. */
#if defined(__SANITIZE_ADDRESS__)
#define WITH_ADDRESS_SANITIZER
#elif defined(__has_feature)
#if __has_feature(address_sanitizer)
#define WITH_ADDRESS_SANITIZER
#endif
#endif

#define UNLIKELY(condition) __builtin_expect(!!(condition), 0)

#endif
