"""The interface through which a module uses its server outside of commands."""

from __future__ import annotations

import inspect
import traceback
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from random import Random
from typing import Any, TypeVar, cast

from sentrio.node.engine.command import Command, Group
from sentrio.node.keyspace.database import REPLICA_ROLE
from sentrio.node.module_api.background import Background, Handle
from sentrio.node.module_api.context import Context
from sentrio.node.module_api.coroutines import Coroutines
from sentrio.node.module_api.database_view import DatabaseView
from sentrio.node.module_api.handler import Binding, Handler
from sentrio.node.module_api.invocation import SessionPool
from sentrio.node.module_api.observer import Observer, ObserverAdapter
from sentrio.node.module_api.parser import Parser
from sentrio.node.module_api.setting import S, Setting
from sentrio.node.module_api.shard_call import BoundShardFunction
from sentrio.node.module_api.shard_function import ShardFunction

T = TypeVar("T")
ShardCallback = Callable[[Context, bytes], bytes | Awaitable[bytes]]


class Server:
    """A module's state, settings and background work on one server.

    ``name`` is the module's name. ``arguments`` are the words that follow the module's path in
    `loadmodule` or MODULE LOAD.
    """

    def __init__(
        self,
        name: str,
        arguments: Sequence[str],
        background: Background,
        coroutines: Coroutines,
        shard_callbacks: Mapping[ShardFunction, ShardCallback],
    ) -> None:
        self.name = name
        self.arguments = tuple(arguments)
        self._engine = background.engine
        self._background = background
        self._coroutines = coroutines
        self._shard_callbacks = shard_callbacks
        self._binding = Binding(self, SessionPool())
        self._states: dict[object, Any] = {}
        self._handles: set[Handle] = set()
        self._memory = 0

    def state(self, factory: Callable[[Server], T]) -> T:
        """Return the per-server state that ``factory(server)`` creates on the first call.

        Use this instead of global variables, because a test process may run several servers. The
        state is neither saved nor replicated.

        Example::

            ctx.server.state(AbandonedCarts).count += 1
        """
        if factory not in self._states:
            self._states[factory] = factory(self)
        state: T = self._states[factory]
        return state

    def get(self, setting: Setting[S]) -> S:
        """Return the current value of a directive.

        Example::

            prefix = ctx.server.get(PREFIX)
        """
        return cast("S", self._engine.config.value(setting.name))

    def log(self, text: str) -> None:
        """Write a notice to the server's log."""
        self._engine.log.notice(f"<{self.name}> {text}")

    @property
    def now(self) -> int:
        """The time in Unix milliseconds by which keys expire. Tests can control it."""
        return self._engine.keyspace.now

    def monotonic(self) -> float:
        """Return a monotonic time in seconds. Unlike :attr:`now`, it advances during a command."""
        return self._engine.clock.monotonic()

    @property
    def random(self) -> Random:
        """The server's random number generator, which tests can seed. Do not use it for secrets."""
        return self._engine.keyspace.random

    @property
    def is_loading(self) -> bool:
        """Whether data are being loaded, from a file or from the master."""
        return self._background.is_loading

    @property
    def is_replica(self) -> bool:
        """Whether this server is a replica at the moment."""
        return self._engine.keyspace.expiry_inhibitors & REPLICA_ROLE != 0

    @property
    def is_starting(self) -> bool:
        """Whether the data that are being loaded belong to the server's start.

        These are the server's own files, and a full resynchronization of a server that has not been
        connected to a master yet. It is still true in the :meth:`Observer.database_replaced` that
        reports the end of the loading.
        """
        return self._background.warmup.is_starting

    def set_building(self, is_building: bool, *, delays_readiness: bool = False) -> None:
        """Report whether the module is building data that its commands need, such as an index.

        Among otherwise equal in-sync replicas, sentinels promote one that is not building. With
        ``delays_readiness``, `/readyz` fails during the build. Use that only for a build that began
        while :attr:`is_starting` was true, since later builds run on all nodes at once.
        """
        self._background.warmup.report(self.name, is_building, delays_readiness)

    @property
    def metadata(self) -> Mapping[bytes, bytes]:
        """The module's small definitions, which are saved, replicated and the same on all shards.

        :meth:`Context.update_metadata` changes the entries. Flushing database 0 deletes them.
        """
        return self._coroutines.metadata.get(self.name)

    @property
    def max_memory(self) -> int:
        """The value of `maxmemory` in bytes, or 0 without a limit."""
        return self._engine.config.integer("maxmemory")

    def set_memory(self, size: int) -> None:
        """Report the bytes that the module holds outside of keys. They count for `maxmemory`.

        ``size`` is the module's total, and replaces the size that was reported before.
        """
        self._engine.keyspace.module_memory += int(size) - self._memory
        self._memory = int(size)

    def database(self, number: int) -> DatabaseView:
        """Return a read-only view of a database. Raises IndexError if it does not exist."""
        return DatabaseView(self._engine.keyspace.databases[number])

    def observe(self, observer: Observer) -> Handle:
        """Report changes of keys to an observer from now on.

        Exceptions that the observer raises are logged. :class:`Observer` has an example.
        """
        keyspace = self._engine.keyspace
        adapter = ObserverAdapter(observer, keyspace, self._report_bug)
        keyspace.observe(adapter)
        return Handle(self._handles, partial(keyspace.unobserve, adapter))

    def every(
        self,
        seconds: float,
        callback: Callable[[Context], Awaitable[None] | None],
        *,
        write: bool = False,
    ) -> Handle:
        """Call a function periodically, at most ``hz`` times a second, with database 0 selected.

        Each call is atomic, like a command. A call is skipped while data are being loaded. With
        ``write=True``, it is also skipped on a replica, during a client pause and while memory is
        full. Raises ValueError if ``seconds`` is not positive.

        An async function runs like an async command, so it can use other shards. There it acts as
        the default user. It is not called again until it has returned.

        Example::

            server.every(60, publish_count, write=True)
        """
        if seconds <= 0:
            raise ValueError("A timer needs a positive interval")
        name = f"{self.name}.{getattr(callback, '__name__', 'timer')}"
        is_async = inspect.iscoroutinefunction(callback)
        handler = Handler(callback, Parser(name.encode(), [], {}), False, is_async)
        flags = "write denyoom" if write else "readonly stale"
        flags += " blocking" * is_async
        group = Group("module")
        group.command(name, 1, f"{flags} skip_monitor", since="", summary="")(handler.execute)
        command = Command(group.specs[0], partial(handler.execute, self._binding))
        self._background.add_timer(command, max(1, int(seconds * 1e9)))
        return Handle(self._handles, partial(self._background.timers.pop, command))

    def spawn(self, steps: Iterable[object]) -> Handle:
        """Run a generator in the background. It should yield about twice a millisecond.

        Clients are served between its steps. The generator can read through :meth:`database`, and
        is paused during loading and long scripts. If it raises an exception, the exception is
        logged and the task ends.

        Example::

            def find_carts(view: DatabaseView, found: set[bytes]) -> Iterator[None]:
                cursor = 0
                while True:
                    cursor, keys = view.scan(cursor, 100)
                    found.update(key for key in keys if key.startswith(b"cart:"))
                    if not cursor:
                        return
                    yield

            server.spawn(find_carts(server.database(0), carts))
        """

        def run() -> Iterator[object]:
            try:
                yield from steps
            except GeneratorExit:
                raise
            except BaseException as error:
                self._report_bug(error)
            handle.cancel()

        task = run()
        handle = Handle(self._handles, partial(self._background.tasks.pop, task))
        self._background.add_task(task)
        return handle

    def _bind(self, function: ShardFunction, ctx: Context, request: bytes) -> BoundShardFunction:
        """Return the call of a shard function on this server. Raises LookupError if it has none."""
        if function not in self._shard_callbacks:
            raise LookupError(
                f"The module {self.name} lacks the shard function {function.name}: "
                "add it with @module.implement"
            )
        return partial(self._shard_callbacks[function], ctx, request)

    def _revert(self, function: Callable[[], None]) -> None:
        """Call a module's rollback callback. Log any exception, so that the rollback continues."""
        try:
            function()
        except BaseException as error:
            self._report_bug(error)

    def _report_bug(self, error: BaseException) -> None:
        self._engine.statistics.unexpected += 1
        details = "".join(traceback.format_exception(error))
        self._engine.log.unexpected_error(f"the module {self.name}", details)

    def _close(self) -> None:
        for handle in list(self._handles):
            handle.cancel()
        self.set_memory(0)
        self.set_building(False)
