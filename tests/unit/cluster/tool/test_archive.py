"""What the names of an archive's objects say, and where a track is continued."""

from __future__ import annotations

from contextlib import closing

import pytest

from sentrio.cluster.operator.tool.archive.following import find_resumption
from sentrio.cluster.operator.tool.archive.segments import (
    FORMAT,
    MAX_MARK_DISTANCE_MS,
    Index,
    Listing,
    Mark,
    SegmentName,
    ShardMark,
    Track,
    decode_index,
)
from sentrio.cluster.operator.tool.archive.spool import MAX_WAITING_SEGMENTS, Spool, SpoolFull
from tests.clusters import run_tool

SEGMENTS = [
    SegmentName(1, "a", 1, 1000, 2000),
    SegmentName(2, "a", 1, 0, 0),
    SegmentName(3, "a", 1, 3000, 4000),
    SegmentName(4, "a", 3, 9000, 9000),
    SegmentName(5, "a", 3, 10_000, 11_000),
]
SNAPSHOTS = ["snapshots/000000000001-aa.rdb", "snapshots/000000000003-bb.rdb"]


def test_a_time_needs_marks_around_it_and_all_earlier_segments() -> None:
    listing = Listing(map(str, SEGMENTS))
    assert listing.list_ranges() == [(1000, 4000), (9000, 11_000)]
    found = [listing.find(time) for time in (999, 1000, 2999, 3000, 4001, 9500, 11_001)]
    assert [each and each.sequence for each in found] == [None, 1, 1, 3, None, 4, None]
    incomplete = Listing(str(each) for each in SEGMENTS if each.sequence != 2)
    assert incomplete.list_ranges() == [(1000, 2000), (9000, 11_000)]


@pytest.mark.parametrize(("cutoff", "count"), [(0, 0), (8000, 0), (9500, 3), (10**9, 3)])
def test_the_retention_keeps_what_the_cutoff_and_the_newest_mark_need(
    cutoff: int, count: int
) -> None:
    listing = Listing([*map(str, SEGMENTS), *SNAPSHOTS, "log/notes.txt"])
    assert listing.list_expired(cutoff) == [*map(str, SEGMENTS[:2]), SNAPSHOTS[0]][:count]


def test_the_late_upload_of_a_killed_archiver_is_ignored() -> None:
    own = [SegmentName(3, "b", 1, 0, 0), SegmentName(4, "b", 1, 5000, 5000)]
    listing = Listing(map(str, [*SEGMENTS[:3], *own]))
    index = Index(FORMAT, [("a", 2)], [], [], [])
    assert listing.list_lineage(own[1], index, 1) == [*SEGMENTS[:2], *own]


@pytest.mark.parametrize(
    ("history", "previous", "branch", "offset"),
    [
        ("old", "", -1, 90),
        ("new", "old", 96, 90),
        ("new", "old", 61, 60),
        ("new", "old", 50, None),
        ("new", "other", 96, None),
    ],
)
def test_a_track_continues_only_with_all_that_was_marked(
    history: str, previous: str, branch: int, offset: int | None
) -> None:
    track = Track("t", 1, "old", start=0, end=90, marked=50, began=0, databases=1)
    info = {"master_replid": history, "master_replid2": previous, "second_repl_offset": str(branch)}
    assert find_resumption(track, info) == offset


def test_a_segment_has_no_gap_and_lists_the_tracks_of_its_marks() -> None:
    with closing(Spool(1, [], [])) as spool:
        track = spool.begin_track("history", 0, 1)
        late = 2001 + MAX_MARK_DISTANCE_MS
        for time in (1000, 2000, late, 500):
            spool.add_mark(Mark(time, [ShardMark(track.name, 0, "", "")]))
        spool.end_track(track)
        times = [(name.first, name.last) for name, _ in spool.waiting]
        assert times == [(1000, 2000), (late, late), (500, 500)]
        file = spool.waiting[-1].file
        file.seek(0)
        assert decode_index(file.read()).tracks == [track]


def test_the_spool_is_bounded() -> None:
    with closing(Spool(1, [], [])) as spool:
        for _ in range(MAX_WAITING_SEGMENTS):
            spool.seal()
        with pytest.raises(SpoolFull):
            spool.seal()


@pytest.mark.parametrize(
    ("words", "code", "text"),
    [
        ("backup 1 s3://bucket/prefix", 2, "need --follow"),
        ("backup --follow s3://bucket/prefix --retention 7", 2, "not a duration"),
        ("restore 1 s3://bucket/prefix", 2, "need --to"),
        ("restore 1 archive --to noon", 2, "not a time"),
        ("restore --verify gs://bucket --to latest", 4, "neither a folder nor"),
        ("restore --verify nowhere --to latest", 4, "no time that can be restored"),
    ],
)
def test_mistakes_on_the_command_line(words: str, code: int, text: str) -> None:
    outcome = run_tool(*words.split())
    assert outcome.code == code
    assert text in outcome.stdout + outcome.stderr
