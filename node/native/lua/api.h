/* The part of Lua 5.1's C API that the libraries use, under Lua's own names.

   Lua itself is inside lupa's extension, which ships no header and whose symbols are not global. So
   each function is a pointer here, which lua_api_connect() looks up. */

#ifndef SENTRIO_LUA_API_H
#define SENTRIO_LUA_API_H

#include "base/platform.h"

typedef struct lua_State lua_State;
typedef int (*lua_CFunction)(lua_State *L);
typedef void *(*lua_Alloc)(void *context, void *block, size_t old, size_t new);

typedef struct {
    int event;
    const char *name;
    const char *kind_of_name;
    const char *what;
    const char *source;
    int currentline;
    int upvalues;
    int first_line;
    int last_line;
    char short_source[60];
    int frame;
} lua_Debug;

typedef void (*lua_Hook)(lua_State *L, lua_Debug *event);

#define LUA_TNONE (-1)
#define LUA_TNIL 0
#define LUA_TBOOLEAN 1
#define LUA_TLIGHTUSERDATA 2
#define LUA_TNUMBER 3
#define LUA_TSTRING 4
#define LUA_TTABLE 5
#define LUA_TFUNCTION 6

#define LUA_GCRESTART 1
#define LUA_GCCOUNT 3

#define LUA_MASKLINE 4
#define LUA_MASKCOUNT 8

#define LUA_MULTRET (-1)
#define LUA_REGISTRYINDEX (-10000)
#define LUA_GLOBALSINDEX (-10002)
#define lua_upvalueindex(i) (-10002 - (i))
#define lua_pop(L, count) lua_settop(L, -(count) - 1)

#define LUA_API_FUNCTIONS(F)                                                            \
    F(void, lua_call, (lua_State * L, int arguments, int results))                      \
    F(int, lua_checkstack, (lua_State * L, int slots))                                  \
    F(void, lua_createtable, (lua_State * L, int elements, int fields))                 \
    F(int, lua_error, (lua_State * L))                                                  \
    F(int, lua_gc, (lua_State * L, int what, int data))                                 \
    F(lua_Alloc, lua_getallocf, (lua_State * L, void **context))                        \
    F(void, lua_getfield, (lua_State * L, int index, const char *name))                 \
    F(int, lua_getinfo, (lua_State * L, const char *what, lua_Debug *event))            \
    F(int, lua_getstack, (lua_State * L, int level, lua_Debug *event))                  \
    F(int, lua_gettop, (lua_State * L))                                                 \
    F(void, lua_insert, (lua_State * L, int index))                                     \
    F(int, lua_isnumber, (lua_State * L, int index))                                    \
    F(void *, lua_newuserdata, (lua_State * L, size_t size))                            \
    F(int, lua_next, (lua_State * L, int index))                                        \
    F(size_t, lua_objlen, (lua_State * L, int index))                                   \
    F(int, lua_pcall, (lua_State * L, int arguments, int results, int handler))         \
    F(void, lua_pushboolean, (lua_State * L, int value))                                \
    F(void, lua_pushcclosure, (lua_State * L, lua_CFunction function, int upvalues))    \
    F(const char *, lua_pushfstring, (lua_State * L, const char *format, ...))          \
    F(void, lua_pushinteger, (lua_State * L, ptrdiff_t value))                          \
    F(void, lua_pushlightuserdata, (lua_State * L, void *pointer))                      \
    F(void, lua_pushlstring, (lua_State * L, const char *text, size_t length))          \
    F(void, lua_pushnil, (lua_State * L))                                               \
    F(void, lua_pushnumber, (lua_State * L, double value))                              \
    F(void, lua_pushstring, (lua_State * L, const char *text))                          \
    F(void, lua_pushvalue, (lua_State * L, int index))                                  \
    F(void, lua_rawget, (lua_State * L, int index))                                     \
    F(void, lua_rawgeti, (lua_State * L, int index, int element))                       \
    F(void, lua_rawset, (lua_State * L, int index))                                     \
    F(void, lua_rawseti, (lua_State * L, int index, int element))                       \
    F(void, lua_replace, (lua_State * L, int index))                                    \
    F(void, lua_setallocf, (lua_State * L, lua_Alloc function, void *context))          \
    F(int, lua_setfenv, (lua_State * L, int index))                                     \
    F(void, lua_setfield, (lua_State * L, int index, const char *name))                 \
    F(int, lua_sethook, (lua_State * L, lua_Hook function, int mask, int count))        \
    F(void, lua_settable, (lua_State * L, int index))                                   \
    F(void, lua_settop, (lua_State * L, int index))                                     \
    F(int, lua_toboolean, (lua_State * L, int index))                                   \
    F(lua_CFunction, lua_tocfunction, (lua_State * L, int index))                       \
    F(const char *, lua_tolstring, (lua_State * L, int index, size_t *length))          \
    F(double, lua_tonumber, (lua_State * L, int index))                                 \
    F(void *, lua_touserdata, (lua_State * L, int index))                               \
    F(int, lua_type, (lua_State * L, int index))                                        \
    F(const char *, lua_typename, (lua_State * L, int type))                            \
    F(int, luaL_argerror, (lua_State * L, int argument, const char *message))           \
    F(ptrdiff_t, luaL_checkinteger, (lua_State * L, int argument))                      \
    F(const char *, luaL_checklstring, (lua_State * L, int argument, size_t *length))   \
    F(double, luaL_checknumber, (lua_State * L, int argument))                          \
    F(int, luaL_checkoption,                                                            \
      (lua_State * L, int argument, const char *fallback, const char *const options[])) \
    F(void, luaL_checkstack, (lua_State * L, int slots, const char *message))           \
    F(void, luaL_checktype, (lua_State * L, int argument, int type))                    \
    F(int, luaL_error, (lua_State * L, const char *format, ...))                        \
    F(ptrdiff_t, luaL_optinteger, (lua_State * L, int argument, ptrdiff_t fallback))    \
    F(int, luaL_ref, (lua_State * L, int table))                                        \
    F(void, luaL_unref, (lua_State * L, int table, int reference))

#define LUA_API_DECLARE(result, name, parameters) extern result(*name) parameters;
LUA_API_FUNCTIONS(LUA_API_DECLARE)
#undef LUA_API_DECLARE

typedef struct {
    const char *name;
    lua_CFunction function;
} LuaFunction;

/* Look up all API functions in the shared library at `path`. On failure, return 0 with ImportError
   set. */
int lua_api_connect(const char *path);

/* Set functions as fields of the table on top of the stack. The array ends with a NULL name. The
   first upvalue of each function is reserved for its buffer (strbuf.h). If `shared` is not 0, the
   value at that stack index becomes the second upvalue. */
void lua_api_add_functions(lua_State *L, const LuaFunction *functions, int shared);

#endif
