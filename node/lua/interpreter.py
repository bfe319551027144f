"""Compiles Lua scripts and runs them in a sandbox, from which they can call Python functions.

The work is done by ``lua_libraries.LuaMachine`` (machine.c), or by its slower equivalent in
portable.py.
"""

from __future__ import annotations

import resource
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, cast

from lupa import lua51

from sentrio.node.lua.conversion import CompileError, Failure, Function, make_reply
from sentrio.node.lua.portable import PortableMachine
from sentrio.node.lua.sandbox import HAS_C_LIBRARIES, Sandbox
from sentrio.node.protocol.resp import Reply
from sentrio.node.system.compilation import USE_C

if USE_C:
    from sentrio.node.native.lua_libraries import LuaMachine

NEVER: Final = (1 << 63) - 1
DEFAULT_STACK_BYTES: Final = 8 * 1024 * 1024


class Interpreter:
    """A Lua state with compiled scripts."""

    def __init__(
        self,
        functions: Mapping[bytes, tuple[Function, int]],
        constants: Mapping[bytes, object],
        pause: Callable[[], bytes | None],
        make: Callable[[bytes, Any], Reply] = make_reply,
        *,
        library: Sequence[bytes] = (),
        portable: bool = not HAS_C_LIBRARIES,
    ) -> None:
        """Create the Lua state.

        ``functions`` (each with flags such as RAISING) and ``constants`` form the table ``redis``,
        which is also called ``server``. ``pause`` is called periodically once a script has run past
        ``machine.pause_at``. If it returns a message, the script ends with that error. ``make``
        creates the replies that are neither strings, numbers nor arrays
        (``conversion.make_reply``). ``library`` lists the fields of ``redis`` that remain visible
        during :meth:`load`.
        """
        self._sandbox = Sandbox(portable=portable)
        connect, api = cast(
            "tuple[lua51.LuaFunction, lua51.LuaTable]",
            self._sandbox.run_file(b"interpreter", self._sandbox.machine),
        )
        # `machine.run` takes a script's number, keys, arguments, and whether the script gets these
        # as parameters instead of globals. It returns the reply or a failure. These attributes of
        # the machine apply to the running script, or else to the next one:
        # - `pause_at`: when to call `pause`, by `time.monotonic_ns`. With 0, `pause` is called
        #   before the script calls any other Python function.
        # - `limit`: the bytes that Lua may use while a script runs; 0: no limit. The same limit
        #   applies separately to the copy of one call's arguments, and to the copy of the result.
        # - `used`: the bytes that Lua uses
        # - `stack_limit`: the bytes of the C stack that a script may use; 0: no limit
        # - `resp3`: whether booleans in the result remain booleans; reset when a script starts
        self.machine: Final = self._make_machine(make, pause)
        self.machine.pause_at = NEVER
        self.machine.stack_limit = _choose_stack_limit()
        for name, (function, kind) in functions.items():
            self.machine.define(name, function, kind)
        for name, value in constants.items():
            api[name] = value
        globals_ = self._sandbox.seal({b"redis": api, b"server": api})
        remaining = self._sandbox.runtime.table(*library)
        self._compile, self._hide = connect(globals_, self._sandbox.protect, remaining)
        self._seeder = -1  # the number of the script that :meth:`seed` runs; -1 until compiled

    def _make_machine(
        self, make: Callable[[bytes, Any], Reply], pause: Callable[[], bytes | None]
    ) -> LuaMachine | PortableMachine:
        sandbox = self._sandbox
        # Pass in Python's clock, because callers compute `pause_at` with it. The C code cannot use
        # CLOCK_MONOTONIC instead: on macOS, the two drift apart whenever the computer sleeps.
        clock = time.monotonic_ns
        if sandbox.is_compiled:
            return LuaMachine(sandbox.runtime, make, pause, clock)
        return PortableMachine(sandbox.runtime, make, pause, clock, sandbox.machine)

    def compile(self, text: bytes, name: bytes) -> int:
        """Compile a script, and return its number. Raises CompileError.

        Error messages refer to the script as ``name``, without the leading ``@``.
        """
        number = self._compile(text, name)
        if isinstance(number, tuple):
            raise CompileError(number[1])
        return int(number)

    def load(self, number: int) -> Reply | Failure:
        """Run a function library's top-level code, which sees only some fields of ``redis``."""
        self._hide(True)
        try:
            return self.machine.run(number, [], [], True)
        finally:
            self._hide(False)

    def seed(self, number: int) -> None:
        """Call ``math.randomseed``, which takes 32 bits. No script may be running."""
        if self._seeder < 0:
            self._seeder = self.compile(b"math.randomseed((...)[1])", b"@seed")
        self.machine.run(self._seeder, [b"%d" % number], [], True)

    def collect(self) -> None:
        """Free all memory that no script uses."""
        self._sandbox.runtime.gccollect()

    def forget(self, number: int) -> None:
        """Free a script."""
        self.machine.forget(number)


def _choose_stack_limit() -> int:
    """Return how many bytes of the C stack a script may use.

    The limit is 3/8 of the stack. A script may actually use up to twice the limit, because the
    iterator of ``gmatch`` may be called deeper in the stack than where its pattern was checked. The
    remaining quarter is for Python, and for the nested calls that Lua limits itself.
    """
    size = resource.getrlimit(resource.RLIMIT_STACK)[0]
    if not 0 < size < DEFAULT_STACK_BYTES:
        size = DEFAULT_STACK_BYTES
    return size * 3 // 8
