from collections.abc import Callable

from sentrio.node.lua.conversion import Failure, Function
from sentrio.node.protocol.resp import Reply

def connect(path: str) -> None:
    """Look up Lua's C functions in lupa's extension module. Raise ImportError if one is missing."""

class LuaMachine:
    """Runs scripts in the Lua state that most recently loaded the libraries.

    See :class:`sentrio.node.lua.interpreter.Interpreter` for the arguments and attributes.
    """

    limit: int
    pause_at: int
    resp3: bool
    stack_limit: int
    @property
    def used(self) -> int: ...
    def __init__(
        self,
        runtime: object,
        make: Callable[[bytes, object], Reply],
        pause: Callable[[], bytes | None],
        clock: Callable[[], int],
    ) -> None: ...
    def define(self, name: bytes, function: Function, kind: int) -> None: ...
    def forget(self, number: int) -> None: ...
    def run(
        self, number: int, keys: list[bytes], arguments: list[bytes], passing: bool
    ) -> Reply | Failure: ...
