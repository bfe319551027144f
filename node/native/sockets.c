/* The extension `sockets`: fast versions of the system calls that the event loop
   (server/event_loop.py) makes for every request. */

#include "base/platform.h"

#include "base/pyutil.h"
#include "net/epoll.h"
#include "net/wire.h"

static PyModuleDef module_definition = {
    PyModuleDef_HEAD_INIT,
    .m_name = "sentrio.node.native.sockets",
    .m_size = -1,
};

PyMODINIT_FUNC
PyInit_sockets(void)
{
    static PyTypeObject *const types[] = {
        &wire_type,
#ifdef __linux__
        &epoll_type,
#endif
        NULL,
    };
    return py_module_new(&module_definition, types);
}
