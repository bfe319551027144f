"""The C extensions. Each has a fallback in Python, see :mod:`sentrio.node.system.compilation`.

Conventions for C
=================

All C code is in `node/native/`. Each top-level `.c` file is one extension, and the `.pyi` file next
to it is its Python interface. The folders hold the *units* that extensions are made of: `base/`,
`formats/`, `keyspace/`, `memory/`, `types/`, `net/` and `lua/`.

- A unit is one idea, whatever its length: a `.c` file, and a header that is its interface. The
  header starts with the idea and a diagram of the memory layout, and states the contract of each
  function. Only small, hot helpers are defined there, as `static inline`.
- All names, even static ones, start with the unit's prefix: `quicklist_push`, `QuicklistNode`,
  `TABLE_MAX_LOAD`.
- A header has an include guard and includes `base/platform.h` first. A `.c` file includes its own
  header first. Each file compiles on its own under `-Wall -Wextra`.
  `tests/unit/node/native/test_c_conventions.py` checks this.
- A function that can fail returns 0 or NULL, and its contract says whether it sets an exception.
- `assert` preconditions and invariants. Assertions are on in `./run sanitize` and `./run fuzz`, and
  off otherwise, so input from clients, files or Python needs a real check.
- There is no list of sources: `setup.py` follows an extension's includes and compiles its units as
  one translation unit, so calls between them can be inlined. Add a new extension to `C_MODULES` in
  `node/system/compilation.py`.

Tricks
======

The following tables list all code that relies on something that CPython, a library or the kernel
does not promise. A trick stays only if it saves about 5%, delivers a documented behaviour or avoids
a crash. Each checks its assumptions before it is used.

Tricks that depend on the Python version
========================================

These are off on a Python that is free-threaded, a debug build or newer than `MAX_PYTHON_VERSION`
(`node/system/version.py`).

Trick                                Place                             Without it
-----------------------------------  --------------------------------  -----------------------------
A slab allocator replaces Python's   `node/native/memory/slabs.c`      Nothing is defragmented, and
                                                                       INFO shows
                                                                       `mem_allocator:pymalloc`

Live objects are moved and copied,   `node/system/heap.py`             Nothing is defragmented, and
by offsets found in a sample. An                                       forked children copy more
attribute that is not found stops                                      pages
the server at startup

A value's object is reused if its    `node/native/keyspace/packing.c`  Small collections stay
reference count shows no other user                                    objects

OpenSSL is called with the pointer   `node/system/tls.py`              `tls-ciphersuites` and
inside an `SSLContext`                                                 `tls-session-*` accept only
                                                                       their defaults

To support a new Python, raise that constant, and run the whole suite and `./run sanitize`, both
compiled and interpreted. Make sure that `test_defragmentation.py` was not skipped.

Other tricks
============

Trick                 Place                                     Gain                 On another
                                                                                     version
--------------------  ----------------------------------------  -------------------  ---------------
An import hook finds  `sentrio/__init__.py`                     Less memory per      mypyc is pinned
all compiled modules                                            server
in one library

The console uses      `cluster/operator/console/web_server.py`  One connection       It uses the
Hypercorn's internal                                            cannot end the       public `serve`
classes                                                         console

C code calls the Lua  `node/native/lua/api.c`                   `redis.call`,        Libraries in
inside lupa                                                     `cjson` and the      Lua are used,
                                                                like are many times  with a warning
                                                                faster

Lua's string table    `node/native/lua/intern.c`                Many similar long    The index is
gets a second index                                             strings take linear  unused
                                                                time instead of
                                                                quadratic

A raw system call     `node/system/scheduling.py`               Lower latency on an  The kernel's
asks Linux for short                                            overloaded machine   defaults apply
time slices
"""
