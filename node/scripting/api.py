"""The functions and constants in the Lua table ``redis``, except for ``call`` and ``pcall``.

Behaviour and texts follow Redis's script_lua.c and function_lua.c.
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

from sentrio.node.engine.command import Command
from sentrio.node.lua.conversion import PLAIN, RAISING, SILENT, Function, Value, make_request
from sentrio.node.scripting.runner import TO_ALL, TO_FILE, TO_REPLICAS, Runner

if TYPE_CHECKING:
    from sentrio.node.lua.interpreter import Interpreter

VERSION_NAMES: Final = (b"REDIS_VERSION", b"REDIS_VERSION_NUM")
LEVELS: Final = (b"LOG_DEBUG", b"LOG_VERBOSE", b"LOG_NOTICE", b"LOG_WARNING")
TARGETS: Final = {
    b"REPL_NONE": 0,
    b"REPL_AOF": TO_FILE,
    b"REPL_SLAVE": TO_REPLICAS,
    b"REPL_REPLICA": TO_REPLICAS,
    b"REPL_ALL": TO_ALL,
}


class Api:
    """The ``redis.*`` functions of one Lua interpreter."""

    def __init__(self, runner: Runner) -> None:
        self._runner = runner
        self._log = runner.engine.log
        self._levels = (self._log.debug, self._log.verbose, self._log.notice, self._log.warning)

    def make_interpreter(
        self,
        functions: dict[bytes, tuple[Function, int]],
        constants: dict[bytes, object],
        library: Sequence[bytes] = (),
    ) -> Interpreter:
        """Return an interpreter with the common API, plus ``functions`` and ``constants``.

        While a function library is being loaded, it sees only the names in ``library``.
        """
        runner = self._runner
        own: dict[bytes, tuple[Function, int]] = {
            b"call": (runner.call, RAISING),
            b"pcall": (runner.call, PLAIN),
            b"error_reply": (self.error_reply, PLAIN),
            b"status_reply": (self.status_reply, PLAIN),
            b"sha1hex": (self.sha1hex, RAISING),
            b"log": (self.log, RAISING | SILENT),
        }
        levels = {name: number for number, name in enumerate(LEVELS)}
        version = runner.engine.config.raw_bytes("redis-version")
        packed = int.from_bytes(bytes([int(part) for part in version.split(b".")]), "big")
        versions: dict[bytes, object] = {VERSION_NAMES[0]: version, VERSION_NAMES[1]: packed}
        # Lua takes time and memory to load, so it is imported when the first script needs it.
        from sentrio.node.lua.interpreter import Interpreter

        return Interpreter(
            own | functions,
            versions | levels | constants,
            runner.pause,
            runner.make_reply,
            library=library,
        )

    @property
    def script_functions(self) -> dict[bytes, tuple[Function, int]]:
        """The functions that running scripts can use, but libraries being loaded cannot."""
        return {
            b"setresp": (self.setresp, RAISING | SILENT),
            b"set_repl": (self.set_repl, RAISING | SILENT),
            b"acl_check_cmd": (self.acl_check_cmd, RAISING),
        }

    @property
    def eval_functions(self) -> dict[bytes, tuple[Function, int]]:
        """The functions that only EVAL scripts can use."""
        return {
            b"replicate_commands": (self.replicate_commands, PLAIN),
            b"breakpoint": (self.breakpoint, PLAIN),
            b"debug": (self.debug, SILENT),
        }

    def error_reply(self, arguments: list[Any]) -> Value:
        """Return the table ``{err = text}``, which a script returns to reply with an error."""
        if len(arguments) != 1 or type(arguments[0]) is not bytes:
            return {b"err": b"ERR wrong number or type of arguments"}
        return {b"err": make_error_text(arguments[0])}

    def status_reply(self, arguments: list[Any]) -> Value:
        """Return the table ``{ok = text}``, which a script returns to reply with a status."""
        if len(arguments) != 1 or type(arguments[0]) is not bytes:
            return {b"err": b"ERR wrong number or type of arguments"}
        return {b"ok": arguments[0]}

    def sha1hex(self, arguments: list[Any]) -> Value:
        """Return the SHA1 digest of a string, in hexadecimal."""
        if len(arguments) != 1:
            return {b"err": b"ERR wrong number of arguments"}
        return hashlib.sha1(as_text(arguments[0]) or b"").hexdigest().encode()

    def log(self, arguments: list[Any]) -> Value:
        """Write to the server's log. The arguments are a level, then strings to join by spaces."""
        if len(arguments) < 2:
            return {b"err": b"ERR redis.log() requires two arguments or more."}
        level = as_number(arguments[0])
        if level is None:
            return {b"err": b"ERR First argument must be a number (log level)."}
        if not 0 <= level < len(self._levels):
            return {b"err": b"ERR Invalid debug level."}
        texts = [as_text(argument) for argument in arguments[1:]]
        message = b" ".join([text for text in texts if text is not None])
        self._runner.log(self._levels[level], message.decode(errors="replace"))
        return None

    def setresp(self, arguments: list[Any]) -> Value:
        """Set the RESP version that determines how command replies are converted to Lua."""
        if len(arguments) != 1:
            return {b"err": b"ERR redis.setresp() requires one argument."}
        version = as_number(arguments[0])
        if version is None or version not in (2, 3):
            return {b"err": b"ERR RESP version must be 2 or 3."}
        run = self._runner.run
        if run is None:
            return _refuse(b"setresp")
        self._runner.client.protocol = version
        run.script.interpreter.machine.resp3 = version == 3
        return None

    def set_repl(self, arguments: list[Any]) -> Value:
        """Choose whether the script's further changes go to the AOF, to replicas, or both."""
        if len(arguments) != 1:
            return {b"err": b"ERR redis.set_repl() requires two arguments."}
        targets = as_number(arguments[0]) or 0
        if not 0 <= targets <= TO_ALL:
            return {
                b"err": b"ERR Invalid replication flags. "
                b"Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE."
            }
        run = self._runner.run
        if run is None:
            return _refuse(b"set_repl")
        run.targets = targets
        return None

    def replicate_commands(self, arguments: list[Any]) -> Value:
        """Return true, because Sentrio always replicates a script's effects, never its source."""
        return True

    def acl_check_cmd(self, arguments: list[Any]) -> Value:
        """Return whether the client may execute a command."""
        if not arguments:
            return {b"err": b"ERR Please specify at least one argument for this redis lib call"}
        if not make_request(arguments):
            return {b"err": b"ERR Lua redis lib command arguments must be strings or integers"}
        command = self._runner.engine.table.find(arguments)
        if type(command) is not Command:
            return {b"err": b"ERR Invalid command passed to redis.acl_check_cmd()"}
        if not command.accepts(len(arguments)):
            return {b"err": b"ERR Wrong number of args for redis.acl_check_cmd()"}
        return self._runner.may_call(command, arguments)

    def breakpoint(self, arguments: list[Any]) -> Value:
        """Return false: there is no debugger."""
        return False

    def debug(self, arguments: list[Any]) -> Value:
        """Do nothing: there is no debugger."""
        return None


def _refuse(name: bytes) -> Value:
    """Return the error for a function that is not available while a library is loading."""
    return {b"err": b"ERR redis.%b can only be called inside a script invocation" % name}


def make_error_text(text: bytes) -> bytes:
    """Return the text of an error reply, with the error code ERR if it has only one word.

    If ``text`` has several words, the first is taken as the error code.
    """
    text = text.removeprefix(b"-").rstrip(b"\r\n")
    return text if b" " in text else b"ERR " + text


def as_text(argument: Any) -> bytes | None:
    """Convert a Lua string or number to a string as Lua does. Return None for other types."""
    if type(argument) is bytes:
        return argument
    if type(argument) is float:
        return b"%.14g" % argument
    return None


def as_number(argument: Any) -> int | None:
    """Convert an argument to an integer as Lua does. Return None if it is not a number."""
    if type(argument) is bytes and b"_" not in argument:
        try:
            argument = float(int(argument, 16) if b"x" in argument.lower() else argument)
        except ValueError:
            return None
    if type(argument) is not float:
        return None
    # NaN and values out of range become the minimum integer, as on x86.
    return int(argument) if abs(argument) < 2.0**63 else -(1 << 63)
