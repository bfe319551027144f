/* Fast versions of the libraries of Lua scripts, and of the functions that seal Lua's globals.

   sandbox.py imports this module and calls connect(). Then Lua itself loads the same file, as it
   loads any library written in C, and calls luaopen_libraries. Without this module, the .lua files
   beside it are used. native.pyi describes the interface for Python, seal.lua the one for Lua. */

#define PY_SSIZE_T_CLEAN
#include <Python.h>

#include "lua51.h"

#include <dlfcn.h>
#include <limits.h>
#include <math.h>
#include <stdint.h>
#include <string.h>

extern PyTypeObject machine_type;

#define DEFINE(result, name, parameters) result(*name) parameters;
LUA_FUNCTIONS(DEFINE)
#undef DEFINE

void
add_functions(lua_State *L, const Entry *entries, int shared)
{
    for (; entries->name != NULL; entries++) {
        lua_pushnil(L);
        if (shared != 0)
            lua_pushvalue(L, shared);
        lua_pushcclosure(L, entries->function, shared != 0 ? 2 : 1);
        lua_setfield(L, -2, entries->name);
    }
}

/* math.random and math.randomseed: the generator of 48 bits that lrand48 has, and so Redis. */

static uint64_t *
get_generator(lua_State *L)
{
    return lua_touserdata(L, lua_upvalueindex(2));
}

/* Return the last 32 bits of an argument as an int, as Redis does. */
static int
check_int(lua_State *L, int argument)
{
    return (int)luaL_checkinteger(L, argument);
}

static int
seal_random(lua_State *L)
{
    uint64_t *state = get_generator(L);
    *state = (*state * 0x5deece66d + 11) & 0xffffffffffff;
    double part = (double)((*state >> 17) % INT_MAX) / INT_MAX;
    int first = 1, last, count = lua_gettop(L);
    switch (count) {
    case 0:
        lua_pushnumber(L, part);
        return 1;
    case 1:
        last = check_int(L, 1);
        break;
    case 2:
        first = check_int(L, 1);
        last = check_int(L, 2);
        break;
    default:
        return luaL_error(L, "wrong number of arguments");
    }
    if (first > last)
        return luaL_argerror(L, count, "interval is empty");
    /* The size of an interval that is too large for an int is negative, as in Redis. */
    int size = (int)((uint32_t)last - (uint32_t)first + 1);
    lua_pushnumber(L, floor(part * size) + first);
    return 1;
}

static int
seal_randomseed(lua_State *L)
{
    *get_generator(L) = (uint64_t)(uint32_t)check_int(L, 1) << 16 | 0x330e;
    return 0;
}

/* Functions that respect read-only tables. A read-only table is an empty one, the view, whose
   metatable leads to the real table (seal.lua). Lua's own functions that ignore metatables must not
   see the view. So they are called from these, in the same frame, and their errors name the
   script's call. */

/* If the first argument is a view, push its real table. */
static int
push_real(lua_State *L)
{
    lua_pushvalue(L, 1);
    lua_rawget(L, lua_upvalueindex(2));
    if (lua_type(L, -1) != LUA_TNIL)
        return 1;
    lua_pop(L, 1);
    return 0;
}

/* Call a function that reads a table. */
static int
seal_read(lua_State *L)
{
    if (push_real(L))
        lua_replace(L, 1);
    return lua_tocfunction(L, lua_upvalueindex(1))(L);
}

/* Call a function that changes a table. */
static int
seal_write(lua_State *L)
{
    if (push_real(L)) {
        lua_pushstring(L, "Attempt to modify a readonly table");
        return lua_error(L);
    }
    return lua_tocfunction(L, lua_upvalueindex(1))(L);
}

/* unpack(). The overflow of an int defeats Lua's own check of the range, and it would write beyond
   its stack (CVE-2025-46817). */
static int
seal_unpack(lua_State *L)
{
    if (lua_type(L, 1) == LUA_TTABLE) {
        int64_t first = lua_isnumber(L, 2) ? check_int(L, 2) : 1;
        int64_t last = lua_isnumber(L, 3) ? check_int(L, 3) : (int64_t)lua_objlen(L, 1);
        if (last - first >= INT_MAX)
            return luaL_error(L, "too many results to unpack");
    }
    return lua_tocfunction(L, lua_upvalueindex(1))(L);
}

/* The C stack of one level of Lua's pattern matching, in bytes, generously. portable.lua has the
   same. */
#define MATCH_FRAME 256

/* string.find(), match(), gmatch() and gsub(). Lua 5.1 recurses without a limit for each quantifier
   and parenthesis of a pattern. Those that are escaped count, too: the estimate must never be too
   low. The second upvalue says whether a fourth argument turns patterns off. */
static int
seal_match(lua_State *L)
{
    size_t levels = 0;
    int is_plain = lua_toboolean(L, lua_upvalueindex(2)) && lua_toboolean(L, 4);
    if (!is_plain && lua_type(L, 2) == LUA_TSTRING) {
        for (const char *at = lua_tolstring(L, 2, NULL); *at != '\0'; at++)
            levels += (*at >= '(' && *at <= '+') || *at == '-' || *at == '?';
    }
    if (!has_c_stack(0)) /* gsub has a large frame, and calls the script */
        return luaL_error(L, "C stack overflow");
    if (!has_c_stack(levels * MATCH_FRAME))
        return luaL_error(L, "pattern too complex");
    return lua_tocfunction(L, lua_upvalueindex(1))(L);
}

/* pairs(), which returns Lua's own `next` for all tables but views. */
static int
seal_pairs(lua_State *L)
{
    luaL_checktype(L, 1, LUA_TTABLE);
    int is_view = push_real(L);
    lua_pushvalue(L, is_view ? lua_upvalueindex(3) : lua_upvalueindex(1));
    lua_pushvalue(L, 1);
    lua_pushnil(L);
    return 3;
}

/* pcall(). Errors of redis.call are tables with a field `err`, and pcall returns this text. */
static int
seal_pcall(lua_State *L)
{
    int count = lua_gettop(L);
    lua_pushboolean(L, 1); /* The first result. Without arguments, Redis calls it. */
    if (count > 0)
        lua_insert(L, 1);
    if (lua_pcall(L, count > 0 ? count - 1 : 0, LUA_MULTRET, 0) == 0)
        return lua_gettop(L);
    int problem = lua_gettop(L);
    if (lua_type(L, problem) == LUA_TTABLE) {
        lua_getfield(L, problem, "err"); /* If it is no text, Redis returns it after the table. */
        if (lua_type(L, -1) == LUA_TSTRING || lua_type(L, -1) == LUA_TNUMBER)
            lua_replace(L, problem);
    }
    lua_pushboolean(L, 0);
    lua_insert(L, problem);
    return lua_gettop(L) - problem + 1;
}

/* Call a function that compiles text: with the arguments that another function makes of the given
   ones. The result, if it is not nil, gets the environment of scripts. */
static int
seal_compile(lua_State *L)
{
    lua_pushvalue(L, lua_upvalueindex(2));
    lua_insert(L, 1);
    lua_call(L, lua_gettop(L) - 1, LUA_MULTRET);
    int results = lua_tocfunction(L, lua_upvalueindex(1))(L);
    if (lua_type(L, -results) == LUA_TFUNCTION) {
        lua_pushvalue(L, lua_upvalueindex(3));
        lua_setfenv(L, -results - 1);
    }
    return results;
}

/* reading(function, views), writing(function, views), pairing(next, views, guarded next),
   compiling(function, converter, environment), unpacking(function), matching(function, has plain
   mode): return the function with these upvalues. */

static int
make_reading(lua_State *L)
{
    lua_settop(L, 2);
    lua_pushcclosure(L, seal_read, 2);
    return 1;
}

static int
make_writing(lua_State *L)
{
    lua_settop(L, 2);
    lua_pushcclosure(L, seal_write, 2);
    return 1;
}

static int
make_compiling(lua_State *L)
{
    lua_settop(L, 3);
    lua_pushcclosure(L, seal_compile, 3);
    return 1;
}

static int
make_unpacking(lua_State *L)
{
    lua_settop(L, 1);
    lua_pushcclosure(L, seal_unpack, 1);
    return 1;
}

static int
make_matching(lua_State *L)
{
    lua_settop(L, 2);
    lua_pushcclosure(L, seal_match, 2);
    return 1;
}

static int
make_pairing(lua_State *L)
{
    lua_settop(L, 3);
    lua_pushcclosure(L, seal_pairs, 3);
    return 1;
}

static const Entry random_functions[] = {
    {"random", seal_random},
    {"randomseed", seal_randomseed},
    {NULL, NULL},
};

static const Entry seal_functions[] = {
    {"compiling", make_compiling}, {"matching", make_matching},
    {"pairing", make_pairing},     {"pcall", seal_pcall},
    {"reading", make_reading},     {"unpacking", make_unpacking},
    {"writing", make_writing},     {NULL, NULL},
};

/* Return a table of the libraries and functions. */
__attribute__((visibility("default"))) int
luaopen_libraries(lua_State *L)
{
    uint64_t *generator = lua_newuserdata(L, sizeof *generator);
    *generator = 0x1234abcd330e;
    int shared = lua_gettop(L);
    lua_createtable(L, 0, 10);
    add_functions(L, random_functions, shared);
    add_functions(L, seal_functions, 0);
    open_bit(L);
    lua_setfield(L, -2, "bit");
    open_cjson(L);
    lua_setfield(L, -2, "cjson");
    open_cmsgpack(L);
    lua_setfield(L, -2, "cmsgpack");
    open_machine(L);
    lua_setfield(L, -2, "machine");
    open_struct(L);
    lua_setfield(L, -2, "struct");
    return 1;
}

static PyObject *
connect_lua(PyObject *module, PyObject *argument)
{
    const char *path = PyUnicode_AsUTF8(argument);
    if (path == NULL)
        return NULL;
    /* Python has loaded the file, and never unloads it. */
    void *library = dlopen(path, RTLD_NOW | RTLD_LOCAL);
    if (library == NULL)
        return PyErr_Format(PyExc_ImportError, "%s", dlerror());
    void *symbol;
#define FIND(result, name, parameters)                                                \
    symbol = dlsym(library, #name);                                                   \
    if (symbol == NULL)                                                               \
        return PyErr_Format(PyExc_ImportError, "%s does not export %s", path, #name); \
    memcpy(&name, &symbol, sizeof symbol);
    LUA_FUNCTIONS(FIND)
#undef FIND
    Py_RETURN_NONE;
}

static PyMethodDef functions[] = {
    {"connect", connect_lua, METH_O, NULL},
    {NULL, NULL, 0, NULL},
};

static struct PyModuleDef definition = {
    PyModuleDef_HEAD_INIT,
    .m_name = "sentrio.node.native.lua_libraries",
    .m_size = -1,
    .m_methods = functions,
};

PyMODINIT_FUNC
PyInit_lua_libraries(void)
{
    PyObject *module = PyModule_Create(&definition);
    if (module != NULL && PyModule_AddType(module, &machine_type) < 0)
        Py_CLEAR(module);
    return module;
}
