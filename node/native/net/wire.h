/* Wire: non-blocking recv() and send() on a socket's descriptor. system/wire.py documents the
   methods and has the fallback.

   Python's socket methods compute timeouts, allocate the largest possible result, and release the
   GIL. For a request of a few bytes, that costs more than executing it. These calls keep the GIL,
   and read into a static buffer until the size is known. */

#ifndef SENTRIO_NET_WIRE_H
#define SENTRIO_NET_WIRE_H

#include "base/platform.h"

extern PyTypeObject wire_type;

#endif
