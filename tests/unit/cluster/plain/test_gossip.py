"""Gossip: handshakes, links, pings, addresses, roles, and forgotten nodes."""

from __future__ import annotations

from itertools import pairwise
from string import ascii_letters

import pytest

from sentrio.cluster.protocol.driver import Settings
from sentrio.cluster.protocol.message import (
    MEET,
    MFLAG_ADDRESSES,
    MFLAG_EXT_DATA,
    PING,
    PONG,
    PUBLISH,
    PUBLISHSHARD,
)
from sentrio.cluster.protocol.state import (
    HANDSHAKE,
    MASTER,
    NOADDR,
    PFAIL,
    REPLICA,
    VALKEY,
    slot_bitmap,
    slot_bits,
)
from sentrio.node.protocol.client_addresses import parse_addresses
from tests.unit.cluster.protocol.stage import BUS_PORT, PORT, TICK, TIMEOUT, Stage, full_name

HALF = TIMEOUT // 2


def meet(stage: Stage, letter: str) -> None:
    """Execute CLUSTER MEET with a node's address."""
    stage.machine.meet(stage.fakes[letter].ip, PORT, BUS_PORT, stage.now)


# Handshakes.


def test_cluster_meet_sends_meet_and_learns_the_node_id() -> None:
    stage = Stage("am")
    stage.add("n")
    meet(stage, "n")
    assert not stage.knows("n")
    stage.run(TICK)
    assert stage.receivers(MEET) == "n"
    assert stage.node("n").describe_flags() == "master"
    assert stage.saved().nodes[full_name("n")].address == (stage.fakes["n"].ip, PORT, BUS_PORT, 0)
    assert stage.packets(MEET)[0].mflags & MFLAG_EXT_DATA


def test_handshake_learns_the_replica_role() -> None:
    stage = Stage("am")
    stage.add("n").master = "a"
    meet(stage, "n")
    stage.run(TICK)
    assert stage.node("n").describe_flags() == "slave"


def test_meet_is_not_resent_after_a_reconnect() -> None:
    stage = Stage("am")
    stage.add("n")
    meet(stage, "n")
    stage.run(TICK)
    stage.forget_past()
    stage.move("n", stage.fakes["n"].ip)
    stage.run(TICK)
    assert "n" in stage.receivers(PING)
    assert not stage.packets(MEET)


def test_meeting_an_address_twice_is_one_handshake() -> None:
    stage = Stage("am")
    stage.add("n")
    meet(stage, "n")
    meet(stage, "n")
    stage.run(TICK)
    assert stage.receivers(MEET) == "n"


def test_meeting_a_known_node_changes_nothing() -> None:
    stage = Stage("am")
    meet(stage, "a")
    stage.run(TICK)
    assert stage.receivers(MEET) == "a"
    assert sorted(stage.machine.state.nodes) == [full_name("a"), full_name("m")]


def test_incoming_meet_adds_the_sender() -> None:
    stage = Stage("am")
    stage.add("n")
    stage.hear("n", MEET)
    assert stage.receivers(PONG) == "n"
    stage.run(TICK)
    assert not stage.packets(MEET)
    assert stage.node("n").describe_flags() == "master"


def test_unknown_node_gets_a_pong_but_is_not_trusted() -> None:
    stage = Stage("am")
    stage.add("n")
    stage.add("o")
    stage.hear("n", gossip=[stage.describe("o")], current_epoch=99)
    stage.hear("n", PUBLISH, channel=b"channel", message=b"hello")
    assert stage.receivers(PONG) == "n"
    assert not stage.knows("n")
    assert not stage.knows("o")
    assert stage.machine.state.current_epoch == 2
    assert not stage.actions


@pytest.mark.parametrize("timeout", [100, 3000])
def test_handshake_expires_after_the_node_timeout_or_one_second(timeout: int) -> None:
    stage = Stage("m")
    stage.settings.node_timeout = timeout
    stage.add("n")
    stage.stop("n")
    meet(stage, "n")
    stage.run(max(timeout, 1000))
    assert len(stage.machine.state.nodes) == 2
    stage.run(TICK)
    assert len(stage.machine.state.nodes) == 1


def test_a_node_that_starts_at_a_new_address_learns_it_from_the_first_ping() -> None:
    stage = Stage("am")
    stage.machine.myself.ip = "10.0.9.9"
    stage.machine.save()
    stage.hear("a")
    assert stage.machine.myself.ip == "10.0.0.200"


def test_a_running_node_learns_its_own_address_from_a_meet() -> None:
    stage = Stage("am")
    stage.add("n")
    stage.hear("a")
    stage.machine.myself.ip = "127.0.0.1"
    stage.machine.save()
    stage.hear("a")
    assert stage.machine.myself.ip == "127.0.0.1"
    stage.hear("n", MEET)
    assert stage.machine.myself.ip == "10.0.0.200"


def test_a_node_gives_up_an_address_that_another_one_has_now() -> None:
    stage = Stage("abm")
    stage.hear("a")
    stage.machine.myself.move_to(stage.node("b").address)
    stage.machine.save()
    stage.hear("a")
    assert stage.machine.myself.ip == "10.0.0.200"


def test_meet_does_not_override_the_announced_address() -> None:
    stage = Stage("am")
    stage.add("n")
    stage.settings.announce_ip = stage.machine.myself.ip = "192.0.2.1"
    stage.hear("n", MEET)
    assert stage.machine.myself.ip == "192.0.2.1"


# Gossip about nodes.


def test_node_learnt_from_gossip_is_connected() -> None:
    stage = Stage("am")
    new = stage.add("n")
    stage.hear("a", gossip=[stage.describe("n")])
    assert stage.knows("n")
    stage.run(TICK)
    assert stage.connected == [new.ip]
    assert "n" in stage.receivers(PING)
    assert not stage.packets(MEET)


@pytest.mark.parametrize("flag", [HANDSHAKE, NOADDR])
def test_gossip_about_handshake_or_noaddr_nodes_is_ignored(flag: int) -> None:
    stage = Stage("am")
    stage.add("n")
    stage.hear("a", gossip=[stage.describe("n", MASTER | flag)])
    assert not stage.knows("n")


def test_node_learnt_from_gossip_does_not_inherit_pfail() -> None:
    stage = Stage("am")
    stage.add("n")
    stage.hear("a", gossip=[stage.describe("n", MASTER | PFAIL)])
    assert stage.node("n").describe_flags() == "master"


def test_every_ping_includes_all_pfail_nodes() -> None:
    stage = Stage("abcdefghijklm")
    stage.stop("c", "h")
    stage.run(TIMEOUT + HALF + 2 * TICK)
    stage.forget_past()
    stage.run(TIMEOUT)
    pings = stage.packets(PING)
    assert pings
    for ping in pings:
        suspects = {entry.name for entry in ping.gossip if entry.flags & PFAIL}
        assert suspects == {full_name("c"), full_name("h")}


def test_ping_gossips_about_three_nodes_or_a_tenth_of_all() -> None:
    for masters, told in (("abm", 1), ("abcdefghijklm", 3), (ascii_letters, 5)):
        stage = Stage(masters)
        stage.run(TIMEOUT)
        assert {len(ping.gossip) for ping in stage.packets(PING)} == {told}


def test_a_master_reports_itself() -> None:
    stage = Stage("abm")
    myself = stage.machine.myself
    myself.tls_port, myself.hostname, myself.human_name = 7001, "m.example", "eve"
    stage.settings.announce_ip = "192.0.2.1"
    stage.machine.save()
    stage.hear("a", current_epoch=9)
    stage.offset = 50
    stage.run(TIMEOUT)
    ping = stage.packets(PING, "a")[0]
    assert (ping.ip, ping.port, ping.bus_port, ping.tls_port) == ("192.0.2.1", PORT, BUS_PORT, 7001)
    assert (ping.hostname, ping.human_name, ping.shard) == ("m.example", "eve", full_name("m"))
    assert (ping.flags & MASTER, ping.master, ping.down) == (MASTER, "", False)
    assert (ping.current_epoch, ping.config_epoch, ping.offset) == (9, 3, 50)
    assert slot_bits(ping.slots) == stage.slots("m")


def test_a_replica_reports_the_slots_and_the_epoch_of_its_master() -> None:
    stage = Stage("ab", m="b")
    stage.run(TIMEOUT)
    ping = stage.packets(PING, "a")[0]
    assert (ping.flags & REPLICA, ping.master) == (REPLICA, full_name("b"))
    assert (ping.config_epoch, slot_bits(ping.slots)) == (2, stage.slots("b"))


def test_a_node_reports_that_the_cluster_is_down() -> None:
    stage = Stage("abcdm")
    stage.fail("a", "b")
    stage.run(TIMEOUT)
    assert stage.packets(PING, "b")[-1].down


def test_names_that_a_node_reports_are_learnt() -> None:
    stage = Stage("am", x="a")
    stage.hear("a", hostname="a.example", human_name="adam", shard=full_name("s"))
    node = stage.saved().nodes[full_name("a")]
    assert (node.hostname, node.human_name, node.shard) == ("a.example", "adam", full_name("s"))
    assert stage.node("x").shard == full_name("s")


def test_a_name_is_kept_until_a_packet_with_extensions_lacks_it() -> None:
    """A node adds extensions once it knows that this one understands them."""
    stage = Stage("am")
    stage.hear("a", hostname="a.example")
    stage.hear("a", shard=None, mflags=MFLAG_EXT_DATA)
    assert stage.node("a").hostname == "a.example"
    stage.hear("a")
    assert stage.node("a").hostname == ""


ANNOUNCED = "ipv4=192.0.2.1;port=1;for=10.0.0.0/8,a.example,2"


def test_addresses_for_clients_are_learnt_and_kept_in_the_file() -> None:
    stage = Stage("abm")
    stage.hear("a", client_addresses=ANNOUNCED)
    assert stage.saved().nodes[full_name("a")].client_addresses.text == ANNOUNCED
    stage.restart()
    audiences = stage.machine.state.audiences
    assert audiences is not None
    assert audiences.find(b"10.0.0.1:1").text == "10.0.0.0/8"
    stage.hear("a", client_addresses="for=nonsense")
    assert stage.node("a").client_addresses.text == ""
    assert stage.machine.state.audiences is None


def test_client_addresses_are_sent_in_the_receivers_format() -> None:
    """Redis's nodes get none, because they log unknown extensions."""
    stage = Stage("abcm")
    state = stage.machine.state
    state.set_client_addresses(state.myself, parse_addresses(ANNOUNCED))
    for _ in range(2):  # the link's other end is unknown at first
        stage.hear("a", mflags=MFLAG_EXT_DATA | MFLAG_ADDRESSES)
        stage.hear("b", flags=MASTER | VALKEY, mflags=MFLAG_EXT_DATA)
        stage.hear("c", mflags=MFLAG_EXT_DATA)
    told = {letter: stage.packets(PONG, letter)[-1].client_addresses for letter in "abc"}
    assert told == {"a": ANNOUNCED, "b": "ipv4=192.0.2.1;port=1", "c": ""}


# Pings.


def test_every_node_is_pinged_when_half_the_node_timeout_has_passed() -> None:
    stage = Stage("abcdm")
    stage.run(10_000)
    for letter in "abcd":
        times = [s.at for s in stage.sent if s.to == letter and s.packet.type == PING]
        pauses = [after - before for before, after in pairwise(times)]
        assert max(pauses) == HALF + TICK


def test_a_node_that_others_have_just_heard_from_is_not_pinged() -> None:
    stage = Stage("abm")
    stage.settings.node_timeout = 10_000
    stage.settings.ping_interval = 1_000_000
    stage.run(1000)
    stage.forget_past()
    for _ in range(20):
        stage.hear("a", gossip=[stage.describe("b")])
        stage.run(1000)
    assert set(stage.receivers(PING)) == {"a"}


def test_gossiped_pong_time_far_in_the_future_is_ignored() -> None:
    stage = Stage("abm")
    stage.run(HALF)
    before = stage.node("b").pong_received
    stage.hear("a", gossip=[stage.describe("b", age=-2)])
    assert stage.node("b").pong_received == before
    stage.hear("a", gossip=[stage.describe("b", age=-1)])  # clocks differ by half a second
    assert stage.node("b").pong_received == stage.now + 500


def test_silent_link_reconnects_despite_a_future_pong_time() -> None:
    stage = Stage("abm")
    stage.stop("b")
    stage.run(HALF + TICK)
    assert "b" in stage.receivers(PING)
    stage.node("b").pong_received = stage.now + 400  # as another node reported before the ping
    stage.run(TIMEOUT)
    assert stage.connected == [stage.fakes["b"].ip]


def test_nodes_that_are_heard_but_not_reached_are_tried_once_a_second() -> None:
    """After a partition, packets may arrive from a node before any reach it."""
    stage = Stage("abcdefghijklm")
    others = "abcdefghijkl"
    stage.stop(*others)
    stage.run(2 * TIMEOUT)
    assert all(stage.node(letter).suspect for letter in others)
    stage.forget_past()
    seconds = 10
    for _ in range(seconds):
        for letter in others:
            stage.hear(letter)
            stage.run(TICK)
    attempts = len(stage.connected) / len(others)
    assert seconds <= attempts <= 1.2 * seconds + 1


@pytest.mark.parametrize(("tls", "timeout"), [(False, 2000), (True, 10_000)])
def test_a_connection_that_does_not_open_is_tried_again(tls: bool, timeout: int) -> None:
    stage = Stage("abm")
    stage.machine.state.tls = tls
    stage.machine.save()
    stage.stop("b")
    stage.move("b", stage.fakes["b"].ip)
    stage.run(TICK)
    assert len(stage.connected) == 1
    stage.run(timeout - TICK)
    assert len(stage.connected) == 1
    stage.run(TICK)
    assert len(stage.connected) == 2


def test_a_node_has_one_connection_to_this_one() -> None:
    stage = Stage("abm")
    stage.hear("a")
    stage.fakes["a"].link = None
    stage.hear("a")
    assert stage.closed == ["a"]
    stage.hear("a")
    assert stage.closed == ["a"]


def test_a_published_message_is_delivered() -> None:
    stage = Stage("am")
    stage.hear("a", PUBLISH, channel=b"channel", message=b"hello")
    assert stage.actions == ["deliver hello"]


def test_a_message_is_sent_to_all_nodes_that_announce_no_subscriptions() -> None:
    stage = Stage("abm", x="m", y="a")
    stage.machine.forwarder.forward(b"channel", b"hello", stage.now)
    assert stage.receivers(PUBLISH) == "abxy"
    packet = stage.packets(PUBLISH)[0]
    assert (packet.channel, packet.message) == (b"channel", b"hello")


def test_a_sharded_message_is_sent_to_the_nodes_of_the_shard() -> None:
    stage = Stage("abm", x="m", y="a")
    stage.machine.forward(b"channel", b"hello", True, stage.now)
    assert stage.receivers(PUBLISHSHARD) == "x"


# Addresses.


def test_ping_from_a_new_address_triggers_a_reconnect() -> None:
    stage = Stage("abm")
    stage.move("a", "10.0.0.99")
    stage.hear("a")
    assert stage.node("a").ip == "10.0.0.99"
    stage.run(TICK)
    assert stage.connected == ["10.0.0.99"]


def test_announced_address_overrides_the_source_address() -> None:
    stage = Stage("abm")
    stage.hear("a", ip="192.0.2.1")
    assert stage.node("a").ip == "192.0.2.1"
    stage.run(TICK)
    assert stage.connected == ["192.0.2.1"]


def test_a_replica_follows_its_master_to_another_address() -> None:
    stage = Stage("ab", m="a")
    stage.move("b", "10.0.0.98")
    stage.hear("b")
    assert not stage.actions
    stage.move("a", "10.0.0.99")
    stage.hear("a")
    assert stage.actions == ["follow a"]
    assert stage.following == "10.0.0.99"


def test_replica_follows_its_master_to_a_gossiped_address() -> None:
    stage = Stage("abc", m="a")
    stage.move("a", "10.0.0.99")
    stage.run(TIMEOUT + 2 * TICK)
    assert stage.node("a").suspect
    stage.hear("b", gossip=[stage.describe("a")])
    stage.run(TICK)
    assert stage.following == "10.0.0.99"
    assert stage.saved().nodes[full_name("a")].ip == "10.0.0.99"
    stage.hear("a")
    assert stage.following == "10.0.0.99"


def test_a_replica_keeps_a_working_stream_whatever_address_others_report() -> None:
    stage = Stage("abc", m="a")
    stage.run(TICK)
    stage.receives_stream = True
    stage.move("a", "10.0.0.99")
    stage.run(TIMEOUT + 2 * TICK)
    stage.actions.clear()
    stage.hear("b", gossip=[stage.describe("a")])
    stage.run(TICK)
    assert stage.node("a").ip == "10.0.0.99"
    assert stage.actions == []
    stage.receives_stream = False
    stage.run(TICK)
    assert stage.actions == ["follow a"]
    assert stage.following == "10.0.0.99"


def test_suspected_node_is_dialed_at_its_gossiped_address() -> None:
    stage = Stage("abm")
    stage.move("b", "10.0.0.99")
    stage.hear("a", gossip=[stage.describe("b")])
    assert stage.node("b").ip != "10.0.0.99"
    stage.run(TIMEOUT + 2 * TICK)
    assert stage.node("b").suspect
    stage.hear("a", gossip=[stage.describe("b")])
    stage.run(TICK)
    assert stage.connected[-1] == "10.0.0.99"
    assert not stage.node("b").suspect


def test_node_whose_address_is_taken_is_noaddr_until_it_pings() -> None:
    stage = Stage("abm")
    old = stage.fakes["b"].ip
    stage.move("b", "10.0.0.99")
    stage.add("n").ip = old
    stage.run(TICK)
    assert stage.node("b").describe_flags() == "master,noaddr"
    assert not stage.knows("n")
    stage.forget_past()
    stage.run(2 * TIMEOUT)
    assert not stage.connected
    assert "n" not in stage.receivers(PING)
    assert stage.node("b").describe_flags() == "master,fail?,noaddr"
    reports = [entry for packet in stage.packets(PING) for entry in packet.gossip]
    assert any(entry.name == stage.node("b").name and entry.flags & PFAIL for entry in reports)
    stage.hear("b")
    stage.run(TICK)
    assert stage.node("b").describe_flags() == "master"
    assert stage.connected == ["10.0.0.99"]


# Removed nodes.


def test_a_forgotten_node_has_neither_slots_nor_connections() -> None:
    stage = Stage("abm")
    stage.hear("b")
    stage.machine.forget(stage.node("b"), stage.now)
    stage.run(TICK)
    assert stage.closed == ["b", "b"]
    assert full_name("b") not in stage.saved().nodes
    assert not stage.machine.state.up


def test_a_forgotten_node_is_not_learnt_again_for_a_minute() -> None:
    stage = Stage("abm")
    stage.machine.forget(stage.node("b"), stage.now)
    stage.run(Settings().blacklist_ttl - TICK)
    stage.hear("a", gossip=[stage.describe("b")])
    assert not stage.knows("b")
    stage.run(TICK)
    stage.hear("a", gossip=[stage.describe("b")])
    assert stage.knows("b")


def test_forget_is_propagated_in_pings() -> None:
    stage = Stage("abm")
    stage.machine.forget(stage.node("b"), stage.now)
    stage.run(TIMEOUT)
    assert stage.packets(PING, "a")[0].forgotten == [(full_name("b"), 59)]


def test_gossiped_forget_removes_and_bans_the_node() -> None:
    stage = Stage("abm")
    stage.hear("a", forgotten=[(full_name("b"), 30)])
    assert not stage.knows("b")
    stage.hear("a", gossip=[stage.describe("b")])
    assert not stage.knows("b")


def test_a_replica_does_not_forget_itself_or_its_master() -> None:
    stage = Stage("ab", m="a")
    stage.hear("b", forgotten=[(full_name("a"), 30), (full_name("m"), 30)])
    assert stage.knows("a")
    assert stage.knows("m")


@pytest.mark.parametrize("hard", [False, True])
def test_reset_makes_the_node_a_lone_master(hard: bool) -> None:
    stage = Stage("ab", m="a")
    stage.machine.reset(hard, stage.now)
    stage.run(TICK)
    assert stage.actions == ["promote"]
    saved = stage.saved()
    assert list(saved.nodes.values()) == [saved.myself]
    assert saved.myself.is_master
    assert saved.assigned == 0
    # A hard reset also changes its name and resets the epochs.
    assert (saved.myself.name != full_name("m")) == hard
    assert saved.current_epoch == (0 if hard else 2)


def test_a_master_that_is_reset_has_no_slots() -> None:
    stage = Stage("abm")
    stage.machine.state.importing[0] = stage.node("a")
    stage.machine.reset(False, stage.now)
    stage.run(TICK)
    assert not stage.actions
    assert not stage.slots("m")
    assert not stage.machine.state.importing
    assert not stage.machine.state.up


# Roles.


def test_master_that_reports_as_a_replica_loses_its_slots() -> None:
    stage = Stage("abm")
    stage.hear("a", flags=REPLICA, master=full_name("b"))
    assert stage.node("a").master is stage.node("b")
    assert not stage.slots("a")


def test_a_node_may_be_the_replica_of_a_master_that_is_not_known_yet() -> None:
    stage = Stage("abm")
    stage.add("n")
    stage.hear("a", flags=REPLICA, master=full_name("n"))
    assert stage.node("a").is_replica
    assert stage.node("a").master is None
    stage.hear("b", gossip=[stage.describe("n")])
    stage.hear("a", flags=REPLICA, master=full_name("n"))
    assert stage.node("a").master is stage.node("n")


def test_stale_packet_does_not_make_a_new_replica_a_master() -> None:
    stage = Stage("abm")
    stage.hear("a", flags=REPLICA, master=full_name("b"), config_epoch=6)
    stage.hear("a", config_epoch=1)
    assert stage.node("a").master is stage.node("b")
    stage.run(TIMEOUT - TICK)
    assert stage.node("a").master is stage.node("b")
    stage.run(TIMEOUT)
    assert stage.node("a").is_master


def test_replica_turned_master_does_not_keep_its_masters_epoch() -> None:
    """After CLUSTER RESET SOFT it has the epoch from before it became a replica."""
    stage = Stage("am", x="m")
    stage.hear("x")
    assert stage.node("x").config_epoch == 2
    stage.unassign(7)
    stage.hear("x", flags=MASTER, master="", config_epoch=0, slots=slot_bitmap(1 << 7))
    assert stage.owner(7) == "x"
    assert stage.node("x").config_epoch == 0


def test_a_node_that_claims_to_be_this_one_changes_nothing() -> None:
    stage = Stage("abm")
    before = stage.slots("m")
    stage.hear("a", sender=full_name("m"), slots=slot_bitmap(1), config_epoch=9, current_epoch=9)
    assert stage.slots("m") == before
    assert stage.machine.state.current_epoch == 3
