/* Epoll: epoll_wait() with less overhead than Python's `select.epoll`. It exists only on Linux.
   system/poller.py has the fallback.

   Polling is the hub's only call that releases the GIL. The hub polls between any two batches, so
   other threads get to run. */

#ifndef SENTRIO_NET_EPOLL_H
#define SENTRIO_NET_EPOLL_H

#include "base/platform.h"

#ifdef __linux__
#include <sys/epoll.h>

extern PyTypeObject epoll_type;
#endif

#endif
