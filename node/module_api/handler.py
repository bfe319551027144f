"""The engine's handler for a command of a module."""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from sentrio.node.engine.command import WRITE
from sentrio.node.engine.session import MODULE_ADDRESS, Session
from sentrio.node.module_api.context import Context
from sentrio.node.module_api.invocation import Invocation, SessionPool
from sentrio.node.module_api.packages import refuse_missing_package
from sentrio.node.module_api.parser import Parser
from sentrio.node.module_api.replies import make_reply
from sentrio.node.protocol import refusals
from sentrio.node.protocol.resp import Error, Reply, ReplyError

if TYPE_CHECKING:
    from sentrio.node.module_api.server import Server

# The stall watchdog identifies a running request by the tag of the router stream on which it
# arrived. This value replaces the tag for a request that no router sent.
NO_STREAM: Final = -1


def _drop_errors(reply: Reply) -> Reply:
    """Replace a returned error, or the errors in a returned list, by null.

    The function has ended normally, as it did on the master. A replica or the loader of the
    append-only file would take an error for a sign that its data differ from the master's.
    """
    if isinstance(reply, list):
        return [None if type(item) is Error else item for item in reply]
    return None if type(reply) is Error else reply


class Binding:
    """The per-server state that the command handlers of one module share."""

    def __init__(self, server: Server, pool: SessionPool) -> None:
        self.server = server
        self.pool = pool
        # Whether even deterministic commands are replicated by their resulting values instead of
        # their requests. This is necessary while a replica runs another release of the module.
        self.logs_results = False
        # The error text, without an error code, with which the module's writes are refused while a
        # replica cannot read the module's values. It is empty if writes are allowed.
        self.refusal = b""


class Handler:
    """Calls a module's function. The command table binds :meth:`execute` to a :class:`Binding`."""

    def __init__(
        self, function: Callable[..., Any], parser: Parser, is_deterministic: bool, is_async: bool
    ) -> None:
        self._function = function
        self._parser = parser
        self._is_deterministic = is_deterministic
        self._is_async = is_async

    def execute(self, binding: Binding, session: Session, argv: list[bytes]) -> Reply:
        """Run the command, and return its reply.

        Raises ReplyError for invalid arguments, and for a write while a replica cannot read the
        module's values. The function's own exceptions propagate. The engine turns an unexpected
        exception into an error reply and a log entry.
        """
        command = session.running
        assert command is not None
        # Refuse writes while a replica cannot read the module's values. A guard has already done so
        # for clients' requests, but not for timers or for commands that modules call.
        if binding.refusal and command.flags & WRITE and not session.is_replaying:
            if session.socket.address == MODULE_ADDRESS:
                raise ReplyError(refusals.MODULE_MUST_WAIT % binding.refusal)
        by_request = self._is_deterministic and (not binding.logs_results or session.is_replaying)
        invocation = Invocation(session, command, argv, binding.pool, by_request)
        ctx = Context(binding.server, invocation)
        if self._is_async:
            invocation.await_all_changes()  # its keys may change before it ends
            begin = partial(self._make_coroutine, ctx, argv)
            return binding.server._coroutines.execute(session, invocation, begin)
        if session.is_proxy and not session.in_exec and not command.spec.keys:
            return self._call_tentatively(ctx, invocation)
        return self._call(ctx, invocation)

    def _call_tentatively(self, ctx: Context, invocation: Invocation) -> Reply:
        """Execute a router's request for a command that does not declare its keys.

        If the command uses a key that this node does not serve, its changes are rolled back. The
        router then repeats the request as a transaction over several shards.
        """
        session = invocation.session
        engine = session.engine
        engine.propagation.begin_unit()
        engine.tentative.begin(session)
        reply: Reply = None
        try:
            reply = self._call(ctx, invocation)
        except Exception:
            if not engine.tentative.has_failed:
                raise
        finally:
            reply = engine.tentative.end(session, reply)
            engine.propagation.end_unit()
        return reply

    def _call(self, ctx: Context, invocation: Invocation) -> Reply:
        values: list[object] = [ctx]
        options = self._parser.parse(invocation.argv, values)
        function = self._function
        has_failed = True
        # Unlike built-in commands, a module's command may sleep or wait for the network. The stall
        # watchdog counts such time as execution only if it has been told that a request is running
        # (`recorder.mark`). For a router's request, the engine has already told it.
        session = invocation.session
        is_unmarked = (session.caller or session).stream is None
        if is_unmarked:
            session.engine.recorder.mark(NO_STREAM, 0)
        try:
            result = function(*values) if options is None else function(*values, **options)
            reply = make_reply(result)
            if session.is_replaying:
                reply = _drop_errors(reply)
            has_failed = False
        except ModuleNotFoundError as error:
            raise refuse_missing_package(error) from None
        except Exception:
            raise
        except BaseException as error:
            raise RuntimeError("A module cannot end the server") from error
        finally:
            if is_unmarked:
                session.engine.recorder.mark(0, 0)
            invocation.finish(has_failed)
        messages = invocation.messages
        if messages is not None:
            session.engine.links.deliver(session, invocation.argv, messages)
        return reply

    def _make_coroutine(self, ctx: Context, argv: list[bytes]) -> Any:
        values: list[object] = [ctx]
        options = self._parser.parse(argv, values)
        return self._function(*values, **(options or {}))
