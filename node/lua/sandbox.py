"""A Lua runtime that scripts cannot leave, with the globals and libraries that Redis gives them.

Redis decides this in luaRegisterRedisAPI and luaSetTableProtectionRecursively (script_lua.c). Lua
itself is the one inside lupa. The libraries are written twice: in C, and in Lua for installations
without a C compiler, or with a build of lupa that hides Lua's functions.
"""

from __future__ import annotations

import os
import warnings
from pathlib import Path
from typing import Final, NoReturn, cast

from lupa import lua51

from sentrio.node.system.compilation import USE_C

_FOLDER: Final = Path(__file__).parent

if USE_C:
    from sentrio.node.native import lua_libraries


def _connect_c_libraries() -> bool:
    """Bind the C libraries to the Lua inside lupa. Return whether they can be used.

    lupa does not promise to export Lua's functions. If a function is missing, issue a warning.
    """
    if not USE_C:
        return False
    try:
        lua_libraries.connect(lua51.__file__)
    except ImportError as error:
        warnings.warn(
            f"Scripts are 5 to 20 times slower, because lupa hides its Lua ({error}). "
            "To fix, install the version of lupa in constraints.txt.",
            RuntimeWarning,
            stacklevel=1,
        )
        return False
    return True


HAS_C_LIBRARIES: Final = _connect_c_libraries()
"""Whether scripts can use the libraries in C. Otherwise they use the slower ones in Lua."""


def _refuse_attribute(owner: object, name: object, is_write: bool) -> NoReturn:
    raise AttributeError("Lua scripts have no access to Python")


class Sandbox:
    """A Lua runtime for scripts.

    Until ``seal`` is called, ``runtime`` has all of Lua, and lupa's table ``python``. The caller
    can run trusted Lua code there, which must keep anything that scripts may not reach in local
    variables. Scripts are compiled by ``compile``, after ``seal``::

        sandbox = Sandbox()
        redis = sandbox.runtime.execute(b"return {sha1hex = python.as_function(...)}", sha1hex)
        variables = sandbox.seal({b"redis": redis})
        variables[b"KEYS"] = sandbox.runtime.table(b"key")
        sandbox.compile(b"return redis.sha1hex(KEYS[1])", b"@user_script")()
    """

    def __init__(self, *, portable: bool = not HAS_C_LIBRARIES) -> None:
        """Create the runtime. With ``portable``, do not use the compiled libraries."""
        self.runtime: Final = lua51.LuaRuntime(
            encoding=None,
            register_eval=False,
            register_builtins=False,
            unpack_returned_tuples=True,
            attribute_filter=_refuse_attribute,
            # No limit yet, but memory is counted. Take care when setting a limit: lupa calls Lua
            # unprotected, so running out of memory outside a script aborts the process.
            max_memory=0,
        )
        self.is_compiled: Final = not portable
        if self.is_compiled:
            libraries = self._load_compiled()
        else:
            libraries = self.run_file(b"portable", self.run_file)
        # The Lua table of low-level functions that interpreter.lua needs.
        self.machine: Final = cast("lua51.LuaTable", libraries)[b"machine"]
        functions = self.run_file(b"seal", libraries)
        # `protect` returns a read-only view of a Lua table, in which reading a missing field is an
        # error.
        self.protect, self._seal = cast("tuple[lua51.LuaFunction, lua51.LuaFunction]", functions)
        self._loadstring: lua51.LuaFunction | None = None

    def seal(self, additions: dict[bytes, object]) -> lua51.LuaTable:
        """Restrict scripts to Redis's globals and ``additions``, whose tables become read-only.

        Return the table of the globals. Scripts see at once what the caller changes there, for
        example KEYS and ARGV, but cannot change the table themselves.
        """
        table = self.runtime.table()
        for name, value in additions.items():
            table[name] = value
        variables = cast("lua51.LuaTable", self._seal(table))
        self._loadstring = cast("lua51.LuaFunction", variables[b"loadstring"])
        return variables

    def compile(self, text: bytes, name: bytes) -> lua51.LuaFunction:
        """Compile a script to a Lua function.

        Error messages refer to the script as ``name``, without the leading ``@``. Raises
        LuaSyntaxError with the message as bytes.
        """
        assert self._loadstring is not None, "compile() before seal()"
        result = self._loadstring(text, name)
        if isinstance(result, tuple):
            raise lua51.LuaSyntaxError(result[1])
        return cast("lua51.LuaFunction", result)

    def run_file(self, name: bytes, *arguments: object) -> object:
        """Run the file ``<name>.lua`` of this package with ``arguments``. Return its result."""
        text = (_FOLDER / f"{name.decode()}.lua").read_bytes()
        return self.runtime.compile(text, name=b"=" + name)(*arguments)

    def _load_compiled(self) -> object:
        """Return the compiled libraries. Raises LuaError if Lua cannot load them."""
        load = b"return assert(package.loadlib(...))()"
        return self.runtime.execute(load, os.fsencode(lua_libraries.__file__), b"luaopen_libraries")
