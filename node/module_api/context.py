"""The context through which a module's commands and timers access the data."""

# Compiled by mypyc with -O2.
from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar, cast

from mypy_extensions import mypyc_attr

from sentrio.node.acl import selector
from sentrio.node.engine.arguments import NO_SUCH_KEY
from sentrio.node.engine.command import WRITE
from sentrio.node.engine.meter import OVERSIZED
from sentrio.node.engine.offloading import offload
from sentrio.node.engine.proxies import serves_router
from sentrio.node.module_api import shards
from sentrio.node.module_api.invocation import Invocation
from sentrio.node.module_api.replies import make_result, make_word
from sentrio.node.module_api.shard_call import offload_call
from sentrio.node.module_api.shard_function import ShardFunction
from sentrio.node.module_api.value_type import ValueType
from sentrio.node.protocol.resp import ReplyError

if TYPE_CHECKING:
    from sentrio.node.module_api.server import Server

T = TypeVar("T")


@mypyc_attr(free_list_len=1)
class Context:
    """The first argument of a command, timer or shard function, which gives access to the data.

    A context is valid until the call returns. After that, accessing data raises RuntimeError.

    A command with parameters of type `Key` may use only those keys, and only a function declared
    with ``write=True`` may change data. The methods raise ReplyError if either rule is broken.
    """

    def __init__(self, server: Server, invocation: Invocation) -> None:
        self.server = server
        self._invocation = invocation

    @property
    def now(self) -> int:
        """The time in Unix milliseconds. It does not advance during a command."""
        return self._invocation.session.now

    @property
    def protocol(self) -> int:
        """The client's version of RESP, 2 or 3."""
        return self._invocation.session.protocol

    @property
    def db(self) -> int:
        """The number of the selected database."""
        return self._invocation.session.db.index

    def call(self, command: str | bytes, *arguments: str | bytes | float | int) -> Any:
        """Execute a command, as ``redis.call`` does in a script, and return its RESP3 reply.

        Strings are returned as `bytes`, maps as `dict`, and arrays and sets as `list`. Blocking
        commands return at once.

        Raises ReplyError for an error reply, and for SELECT, MIGRATE and the commands that scripts
        cannot call. Raises TypeError for an argument of an unsupported type.

        Example::

            visits = ctx.call("HINCRBY", key, "visits", 1)
        """
        argv = [make_word(command)]
        argument: object
        for argument in cast("tuple[object, ...]", arguments):
            argv.append(make_word(argument))  # noqa: PERF401 (no second list)
        return make_result(self._invocation.call(argv))

    def get(self, key: bytes, value_type: ValueType[T]) -> T | None:
        """Return a key's value for reading, or None if the key does not exist.

        Raises ReplyError if the key has another type (WRONGTYPE) or the command may not use the
        key, and TypeError if the key is not `bytes`.

        Example::

            tally = ctx.get(key, TALLY)
            count = 0 if tally is None else tally[item]
        """
        value = self._invocation.find(key, value_type._methods, False, None)
        return None if value is None else cast("T", value.content)

    def follow(self, origin: bytes, key: bytes, value_type: ValueType[T]) -> T | None:
        """Return the value of a key that the value of ``origin`` names, such as its parent.

        Return None if the key is missing or has another type. From now on the key counts as one of
        the command's own keys. The user's rights to it are not checked, so the command that creates
        a link should declare both keys. The command needs ``follows_links``.

        In a cluster, raises ReplyError if the keys are in different slots, or if the key is missing
        while its slot is moving key by key (TRYAGAIN). So follow all links before the first change.

        Example::

            if ctx.follow(key, tally.parent, TALLY) is not None:
                ctx.edit(tally.parent, TALLY)[item] += 1
        """
        cluster = self.server._engine.cluster
        value = self._invocation.follow(origin, key, value_type._methods, cluster)
        return None if value is None else cast("T", value.content)

    @property
    def is_routed(self) -> bool:
        """Whether the request comes from a router, so that :meth:`ask` and :meth:`send` work."""
        return serves_router(self._invocation.session)

    def ask(self, requests: list[list[bytes]]) -> list[bytes]:
        """Return the replies of linked keys in other slots to read-only requests.

        Each request is for a module's command that returns `bytes`, and whose only key is its first
        argument. The user's rights are not checked. The running command must be declared with
        ``follows_links``.

        Raises ReplyError, which the command must not catch, until a router has fetched the replies.
        The command then runs again, so it must ask before its first change. Always raises
        ReplyError unless :attr:`is_routed`, so a replica cannot repeat a request that asks.

        Example::

            (name,) = ctx.ask([[b"TALLY.NAME", tally.parent]])
        """
        self._invocation.check_access(False)
        session = self._invocation.session
        return session.engine.links.ask(session, requests) if requests else []

    def send(self, request: list[bytes]) -> None:
        """Write to a linked key in another slot, atomically with this command and after it.

        The request must be deterministic and must not fail, and its only key is its first argument.
        It is dropped if this command fails. It is logged by itself, so a replica that repeats this
        command sends nothing. The user's rights are not checked.

        Raises ReplyError as :meth:`ask` does, but never after an `ask` or a `send` has succeeded.

        Example::

            ctx.send([b"TALLY.ADD", tally.parent, item])
        """
        self._invocation.send(request)

    def edit(
        self,
        key: bytes,
        value_type: ValueType[T],
        create: Callable[[], T] | None = None,
        event: bytes | None = None,
    ) -> T:
        """Return a key's value, which the caller may change in place until the command ends.

        A missing key is set to the result of ``create()``. Without ``create``, a missing key raises
        ReplyError ("ERR no such key"). A key of another type raises ReplyError (WRONGTYPE).
        ``event`` is the keyspace event to emit (class ``d``), by default the name of the command.

        Also raises the errors of :meth:`set`.

        Example::

            tally = ctx.edit(key, TALLY, create=Counter)
            tally[item] += 1
        """
        value = self._invocation.find(key, value_type._methods, True, event)
        if value is not None:
            return cast("T", value.content)
        if create is None:
            raise ReplyError(NO_SUCH_KEY)
        content = create()
        self.set(key, value_type, content, event)
        return content

    def set(
        self, key: bytes, value_type: ValueType[T], value: T, event: bytes | None = None
    ) -> None:
        """Store a value, and keep the key's TTL.

        ``event`` is the keyspace event to emit, by default the name of the command. Raises
        ReplyError if the key has another type (WRONGTYPE) or the command may not write the key, and
        TypeError if the key or the event is not `bytes`.

        Example::

            ctx.set(key, TALLY, Counter(), event=b"tally.reset")
        """
        self._invocation.store(key, value_type._methods, value, event)

    def delete(self, key: bytes, event: bytes | None = None) -> bool:
        """Delete a key of any type, and return whether it existed.

        ``event`` is the keyspace event to emit, by default the name of the command. Raises
        ReplyError if the command may not write the key, and TypeError if the key or the event is
        not `bytes`.
        """
        return self._invocation.delete(key, event)

    def replicate_as(self, requests: list[list[bytes]]) -> None:
        """Log these requests instead of the running one, which is declared deterministic.

        Use this if a change depends on the time or on directives. The requests must make exactly
        the command's changes on any server. They are ignored whenever the resulting values are
        logged instead. Raises ReplyError if the command is read-only.

        Example::

            ctx.replicate_as([[b"VISITS.ADD", key, b"%d" % ctx.now]])
        """
        self._invocation.check_access(True)
        self._invocation.substitutes = requests

    @property
    def is_replaying(self) -> bool:
        """Whether the request comes from a master or from the append-only file.

        Such a request has been accepted before, so this server's limits must not refuse it.
        """
        return self._invocation.session.is_replaying

    @property
    def may_roll_back(self) -> bool:
        """Whether this command is a part of a transaction that may still be rolled back."""
        return self._invocation.session.db.keyspace.undo_log is not None

    def on_rollback(self, function: Callable[[], None]) -> None:
        """Register a callback for a rollback of the transaction. Callbacks run in reverse order.

        The server restores keys by itself. Use a callback to restore the module's other state, and
        to undo in-place changes to values of a type with ``reverts_edits``. The callback must not
        use a Context.

        Example::

            carts = ctx.server.state(AbandonedCarts)
            ctx.on_rollback(partial(setattr, carts, "count", carts.count))
            carts.count += 1
        """
        undo_log = self._invocation.session.db.keyspace.undo_log
        if undo_log is not None:
            undo_log.call_on_roll_back(partial(self.server._revert, function))

    def may_read(self, prefix: bytes, db: int) -> bool:
        """Return whether the ACL rules let this command reveal all keys with a prefix in ``db``.

        Example::

            if not ctx.may_read(b"cart:", ctx.db):
                raise ReplyError("NOPERM This command needs access to all carts")
        """
        invocation = self._invocation
        return invocation.session.user.allows_prefix(
            invocation.requested, prefix, db, selector.READ
        )

    def may_delete(self, prefix: bytes, db: int) -> bool:
        """Return whether the ACL rules let the user DEL all keys with a prefix in ``db``.

        Check this before a command leaves a deletion to a timer, which has all rights.
        """
        return self._invocation.session.user.allows_prefix(b"del", prefix, db, selector.WRITE)

    def may_read_key(self, key: bytes) -> bool:
        """Return whether the ACL rules let this command reveal a key of the selected database."""
        invocation = self._invocation
        return invocation.session.user.allows_key(invocation.requested, key, self.db)

    def may_write_key(self, key: bytes) -> bool:
        """Return whether the user's key patterns allow writing a key of the selected database."""
        return self._invocation.session.user.allows_writing(key, self.db)

    def may_use_database(self, db: int) -> bool:
        """Return whether the user may run this command on ``db``, which need not be selected."""
        invocation = self._invocation
        return invocation.session.user.allows_database(invocation.requested, db)

    def offload(self, cost_ns: int) -> None:
        """Move the rest of a slow read to a forked child, so that it does not stall clients.

        ``cost_ns`` estimates the remaining work in nanoseconds. If the estimate is high, the call
        ends here, and a forked child repeats it on a snapshot of the current data. Changes that the
        function makes in the child are lost.

        This method has no effect in a write, a transaction or a script. An async command can use it
        only in its shard functions, and in :meth:`call_offloadable`.

        Example::

            ctx.offload(200 * len(tally))  # about 200 ns for each item
            items = sorted(tally)
        """
        invocation = self._invocation
        execution = self.server._coroutines.current
        if execution is not None:
            if execution.invocation is invocation:
                offload_call(execution, cost_ns)
        elif not invocation.command.flags & WRITE:
            offload(invocation.session, cost_ns)

    def check_reply_size(self, size: int) -> None:
        """End the command if a reply of ``size`` bytes would exceed its client's output limit.

        A read whose arguments can repeat a large value calls this as its reply grows.
        """
        session = self._invocation.session
        if 0 < session.engine.output_limits.find_reply_limit(session) <= size:
            raise ReplyError(OVERSIZED.text)

    # Methods for `async def` commands.

    @property
    def is_sharded(self) -> bool:
        """Whether other servers may have a part of the data."""
        engine = self.server._engine
        return engine.cluster is not None or engine.links.replays_shard

    @property
    def max_result_bytes(self) -> int:
        """The size at which a shard function's result is refused, or 0 if there is no limit.

        A function that builds a large result should stop there, and raise ReplyError.
        """
        return self.server._engine.output_limits.find_link_limit()

    @property
    def can_wait(self) -> bool:
        """Whether an `await` lets other clients run. It is false in a transaction or a script.

        Raises RuntimeError outside an async command.
        """
        return self.server._coroutines.find(self._invocation).can_suspend

    def checkpoint(self) -> Awaitable[None]:
        """Let the server serve other clients, if this command has used up its time slice.

        A time slice is 2 ms. Raises RuntimeError outside an async command.

        Example::

            for word in words:
                total += ctx.call("STRLEN", word)
                await ctx.checkpoint()
        """
        return self.server._coroutines.find(self._invocation).checkpoint()

    def gather(self, function: ShardFunction, request: bytes) -> Awaitable[list[bytes]]:
        """Call a shard function on each shard's master, and return the list of results.

        If a call raises an error, that error is raised here. A call is retried if its node fails.
        While slots move between shards, one shard may contribute several results if the function
        uses :meth:`find_exclusions`.

        Raises ReplyError if a shard stays unavailable, if the function writes but the command is
        read-only, or if other shards are needed in a transaction or a script. Through a router,
        those may use functions that only read. Raises RuntimeError outside an async command, and
        inside a shard function.

        Example::

            total = sum(map(int, await ctx.gather(count_here, b"")))
        """
        server = self.server
        local_call = server._bind(function, self, request)
        return shards.gather(
            server._coroutines, self._invocation, server.name, function, request, local_call
        )

    def call_offloadable(self, function: Callable[[], bytes]) -> Awaitable[bytes]:
        """Call a function on this server, and return its result.

        The function may use :meth:`offload`, for example to merge large results of :meth:`gather`.
        Its errors are raised here. Raises RuntimeError outside an async command, and inside a
        shard function.

        Example::

            def merge() -> bytes:
                ctx.offload(50 * sum(map(len, results)))
                return b" ".join(sorted(b" ".join(results).split()))

            words = await ctx.call_offloadable(merge)
        """
        return shards.call_offloadable(self.server._coroutines, self._invocation, function)

    def update_metadata(self, changes: Mapping[bytes, bytes | None]) -> Awaitable[None]:
        """Change entries of :attr:`Server.metadata` on all shards. None deletes an entry.

        If another node has changed the module's metadata first, the command starts over, provided
        that it has not written anything. With empty ``changes``, the call only checks that the
        metadata can be changed.

        Raises ReplyError if the command is read-only, if the metadata of all modules would exceed 4
        MiB, if the shards cannot store the change, or if other shards are needed in a script, or in
        a transaction that no router runs. Raises RuntimeError outside an async command, and inside
        a shard function.

        Example::

            await ctx.update_metadata({b"currency": b"EUR", b"discount": None})
        """
        server = self.server
        return shards.update_metadata(server._coroutines, self._invocation, {server.name: changes})

    def find_exclusions(self) -> tuple[list[int], list[bytes]]:
        """Return the slots and the keys that a shard function must leave out of its result.

        While slots move, two shards can store the same key. The excluded slots and keys are stored
        on this node, but another call of the shard function covers them. The result is valid only
        until the shard function's next `await`, so the function must read its keys before then.

        Example::

            slots, keys = map(set, ctx.find_exclusions())
            own = [key for key in found if key not in keys and key_slot(key) not in slots]
        """
        execution = self.server._coroutines.current
        if execution is None or execution.coverage is None:
            return [], []
        return execution.coverage.settle()
