"""Which replicas may continue a history with a partial resync."""

from __future__ import annotations

from itertools import count

from sentrio.node.persistence.lineage import MAX_ANCESTORS, Position, find_common_offset
from sentrio.node.replication.history import NO_ID, History

SIZE = 1000


def make_history() -> History:
    numbers = count()
    return History(lambda: b"%040x" % next(numbers))


def test_master_without_a_backlog_starts_a_new_history() -> None:
    history = make_history()
    before = history.id
    history.serve(SIZE)
    assert history.id != before
    assert not history.includes(Position(before, 0))
    assert history.includes(Position(history.id, 0))
    same = history.id
    history.serve(SIZE)
    assert history.id == same


def test_a_promoted_replica_continues_its_masters_history() -> None:
    history = make_history()
    history.open_backlog(SIZE)
    history.join(b"a" * 40, 500)
    history.open_backlog(SIZE).append(b"x" * 100)
    history.fork()
    assert history.id != b"a" * 40
    history.open_backlog(SIZE).append(b"y" * 50)
    # Another replica of the old master may continue if it has received no more than this one.
    assert history.includes(Position(b"a" * 40, 550))
    assert history.includes(Position(b"a" * 40, 600))
    # A replica that has received more has data that this one lacks.
    assert not history.includes(Position(b"a" * 40, 601))
    assert history.includes(Position(history.id, 650))
    history.start_new_history()
    assert not history.includes(Position(b"a" * 40, 600))


def test_a_master_with_a_new_id() -> None:
    history = make_history()
    history.open_backlog(SIZE)
    history.join(b"a" * 40, 500)
    history.rename(b"a" * 40)
    assert history.second.id == NO_ID
    history.rename(b"b" * 40)
    assert (history.id, history.second.id, history.second.offset) == (b"b" * 40, b"a" * 40, 500)


def test_without_a_backlog_the_history_ends() -> None:
    history = make_history()
    history.serve(SIZE)
    history.open_backlog(SIZE).append(b"x" * 10)
    before = history.id
    history.drop_backlog()
    assert history.offset == 10
    assert history.id != before
    assert history.second.id == NO_ID
    assert not history.includes(Position(before, 10))


def test_a_crash_loop_does_not_displace_the_last_term_with_writes() -> None:
    history = make_history()
    history.open_backlog(SIZE).append(b"x" * 10)
    absent = history.lineage
    for _ in range(3 * MAX_ANCESTORS):
        history.fork()
    assert len(history.ancestors) == MAX_ANCESTORS
    assert find_common_offset(absent, history.lineage) == 10


def test_a_promotion_while_catching_up_claims_only_what_has_arrived() -> None:
    history = make_history()
    history.join(b"new", 100)
    history.inherit([Position(b"new", 900), Position(b"old", 500)])
    history.fork()
    history.open_backlog(SIZE).append(b"x" * 600)
    assert find_common_offset([Position(b"old", 300)], history.lineage) == 100
