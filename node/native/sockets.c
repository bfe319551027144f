/* The extension `sockets`: fast versions of the system calls that the event loop
   (server/event_loop.py) and the append-only file need for every request. */

#include "base/platform.h"

#include "base/pyutil.h"
#include "base/sync_loop.h"
#include "net/epoll.h"
#include "net/wire.h"

static PyMethodDef module_methods[] = {
#ifdef __linux__
    PY_METHOD("serve_syncs", sync_loop_serve, METH_VARARGS),
#endif
    {0},
};

static PyModuleDef module_definition = {
    PyModuleDef_HEAD_INIT,
    .m_name = "sentrio.node.native.sockets",
    .m_size = -1,
    .m_methods = module_methods,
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
