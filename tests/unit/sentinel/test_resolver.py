"""The look-up of host names, with a simulated name service and clock."""

from __future__ import annotations

import trio
import trio.testing

from sentrio.sentinel.resolver import (
    MAX_UNUSED_SECONDS,
    REFRESH_SECONDS,
    RETRY_SECONDS,
    HostResolver,
)


class Directory:
    """The IPs of host names, and a record of the look-ups."""

    def __init__(self, **known: str) -> None:
        self.known = known
        self.asked: list[str] = []

    async def search(self, host: str) -> str:
        await trio.lowlevel.checkpoint()
        self.asked.append(host)
        return self.known.get(host, "")


async def test_names_are_resolved_and_refreshed_in_the_background(
    nursery: trio.Nursery, autojump_clock: trio.abc.Clock
) -> None:
    directory = Directory(a="10.0.0.1")
    names = HostResolver(directory.search)
    names.enabled = True
    nursery.start_soon(names.run)
    assert names.resolve("::1") == "::1"
    assert names.resolve("a") == ""
    await trio.sleep(0.1)
    assert names.resolve("a") == "10.0.0.1"
    # A changed IP is found.
    directory.known["a"] = "10.0.0.2"
    await trio.sleep(REFRESH_SECONDS)
    assert names.resolve("a") == "10.0.0.2"
    # While look-ups fail, the last IP stays: the name service may be down, and not the host.
    directory.known.clear()
    await trio.sleep(REFRESH_SECONDS)
    assert names.resolve("a") == "10.0.0.2"
    directory.known["a"] = "10.0.0.3"
    await trio.sleep(RETRY_SECONDS)
    assert names.resolve("a") == "10.0.0.3"


async def test_unused_name_is_forgotten(
    nursery: trio.Nursery, autojump_clock: trio.abc.Clock
) -> None:
    directory = Directory(a="10.0.0.1")
    names = HostResolver(directory.search)
    names.enabled = True
    nursery.start_soon(names.run)
    names.resolve("a")
    await trio.sleep(2 * MAX_UNUSED_SECONDS)
    count = len(directory.asked)
    await trio.sleep(MAX_UNUSED_SECONDS)
    assert len(directory.asked) == count
    assert names.resolve("a") == ""


async def test_disabled_resolver_looks_up_nothing() -> None:
    directory = Directory(a="10.0.0.1")
    names = HostResolver(directory.search)
    assert names.resolve("a") == ""
    assert await names.find("a") == ""
    assert directory.asked == []
    names.enabled = True
    assert await names.find("a") == "10.0.0.1"
    names.learn("b", "10.0.0.9")
    assert names.resolve("b") == "10.0.0.9"


async def test_slow_lookup_does_not_block_others(
    nursery: trio.Nursery, autojump_clock: trio.abc.Clock
) -> None:
    async def search(host: str) -> str:
        if host == "slow":
            await trio.sleep_forever()
        await trio.lowlevel.checkpoint()
        return "10.0.0.1"

    names = HostResolver(search)
    names.enabled = True
    nursery.start_soon(names.run)
    for host in ("slow", "a"):
        assert names.resolve(host) == ""
    await trio.sleep(0.1)
    assert names.resolve("a") == "10.0.0.1"
    assert names.resolve("slow") == ""
