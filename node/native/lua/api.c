#include "lua/api.h"

#include <dlfcn.h>

#define LUA_API_DEFINE(result, name, parameters) result(*name) parameters;
LUA_API_FUNCTIONS(LUA_API_DEFINE)
#undef LUA_API_DEFINE

/* Look up the function `name` in a library, and store its address in the function pointer at
   `pointer`. Return 0 with ImportError set if the function is missing. */
static int
lua_api_find(void *library, const char *path, const char *name, void *pointer)
{
    void *symbol = dlsym(library, name);
    if (symbol == NULL) {
        PyErr_Format(PyExc_ImportError, "%s does not export %s", path, name);
        return 0;
    }
    memcpy(pointer, &symbol, sizeof symbol);
    return 1;
}

int
lua_api_connect(const char *path)
{
    /* Python has already loaded the file, and never unloads it. */
    void *library = dlopen(path, RTLD_NOW | RTLD_LOCAL);
    if (library == NULL) {
        PyErr_Format(PyExc_ImportError, "%s", dlerror());
        return 0;
    }
#define LUA_API_FIND(result, name, parameters)      \
    if (!lua_api_find(library, path, #name, &name)) \
        return 0;
    LUA_API_FUNCTIONS(LUA_API_FIND)
#undef LUA_API_FIND
    return 1;
}

void
lua_api_add_functions(lua_State *L, const LuaFunction *functions, int shared)
{
    assert(lua_type(L, -1) == LUA_TTABLE && shared >= 0);
    for (; functions->name != NULL; functions++) {
        lua_pushnil(L);
        if (shared != 0)
            lua_pushvalue(L, shared);
        lua_pushcclosure(L, functions->function, shared != 0 ? 2 : 1);
        lua_setfield(L, -2, functions->name);
    }
}
