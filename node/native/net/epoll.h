/* Epoll: epoll_wait() with less overhead than Python's `select.epoll`. It exists only on Linux.
   system/poller.py has the fallback.

   Polling is the only call of the event loop (server/event_loop.py) that releases the GIL. The loop
   polls between any two batches of requests, so other threads get to run. */

#ifndef SENTRIO_NET_EPOLL_H
#define SENTRIO_NET_EPOLL_H

#include "base/platform.h"

#ifdef __linux__
#include <sys/epoll.h>

extern PyTypeObject epoll_type;
#endif

#endif
