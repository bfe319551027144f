/* The extension `lua_libraries`: the libraries of Lua scripts, and the machine that runs them.

   This file is both a Python module and a Lua library. sandbox.py imports it and calls connect().
   Then Lua loads the same file and calls luaopen_libraries(). lua_libraries.pyi documents the
   interface for Python, and lua/seal.lua the interface for Lua. */

#include "base/platform.h"

#include "base/pyutil.h"
#include "lua/api.h"
#include "lua/bit.h"
#include "lua/cjson.h"
#include "lua/cmsgpack.h"
#include "lua/machine.h"
#include "lua/random.h"
#include "lua/seal.h"
#include "lua/struct.h"

/* The entry point for Lua. Return the table that lua/seal.lua needs: the libraries, the random
   functions, and the factories for wrappers (lua/seal.h). */
__attribute__((visibility("default"))) int
luaopen_libraries(lua_State *L)
{
    lua_createtable(L, 0, 10);
    random_add_functions(L);
    seal_add_functions(L);
    bit_open(L);
    lua_setfield(L, -2, "bit");
    cjson_open(L);
    lua_setfield(L, -2, "cjson");
    cmsgpack_open(L);
    lua_setfield(L, -2, "cmsgpack");
    machine_open(L);
    lua_setfield(L, -2, "machine");
    struct_open(L);
    lua_setfield(L, -2, "struct");
    return 1;
}

static PyObject *
module_connect(PyObject *Py_UNUSED(module), PyObject *argument)
{
    const char *path = PyUnicode_AsUTF8(argument);
    if (path == NULL || !lua_api_connect(path))
        return NULL;
    Py_RETURN_NONE;
}

static PyMethodDef module_functions[] = {
    PY_METHOD("connect", module_connect, METH_O),
    {0},
};

static PyModuleDef module_definition = {
    PyModuleDef_HEAD_INIT,
    .m_name = "sentrio.node.native.lua_libraries",
    .m_size = -1,
    .m_methods = module_functions,
};

PyMODINIT_FUNC
PyInit_lua_libraries(void)
{
    static PyTypeObject *const types[] = {&machine_type, NULL};
    return py_module_new(&module_definition, types);
}
