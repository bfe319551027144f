"""Strategies for values of all types, in all encodings."""

from __future__ import annotations

from hypothesis import strategies as st
from hypothesis.strategies import SearchStrategy

from sentrio.node.structures.collection import Limits, Value
from sentrio.node.types.hash.value import Hash
from sentrio.node.types.list.value import List
from sentrio.node.types.set.value import Set
from sentrio.node.types.stream.consumer_group import UNKNOWN
from sentrio.node.types.stream.entry_id import join_id
from sentrio.node.types.stream.value import Stream
from sentrio.node.types.zset.value import SortedSet
from tests.support.samples.rdb_files import EDGES


def small_limits() -> Limits:
    """Return limits so low that a few elements change the encoding."""
    limits = Limits()
    limits.hash_max_listpack_entries = 4
    limits.set_max_intset_entries = 4
    limits.set_max_listpack_entries = 4
    limits.zset_max_listpack_entries = 4
    limits.stream_node_max_entries = 4
    limits.list_max_listpack_size = 3
    return limits


LIMITS = small_limits()

texts: SearchStrategy[bytes] = st.one_of(
    st.binary(max_size=30),
    st.integers(-(1 << 65), 1 << 65).map(lambda number: b"%d" % number),
    st.sampled_from(EDGES),
    st.builds(lambda text, times: text * times, st.binary(max_size=10), st.integers(0, 60)),
)
scores = st.floats(allow_nan=False)


def _list(items: list[bytes]) -> Value:
    value = List(LIMITS)
    value.extend_right(items)
    return value


def _set(items: list[bytes]) -> Value:
    value = Set(LIMITS)
    value.update(items)
    return value


def _hash(items: list[tuple[bytes, bytes]]) -> Value:
    value = Hash(LIMITS)
    for field, text in items:
        value.set(field, text)
    return value


def _sorted_set(items: list[tuple[bytes, float]]) -> Value:
    value = SortedSet(LIMITS)
    for member, score in items:
        value.add(member, score)
    return value


def _stream(items: list[list[bytes]]) -> Value:
    value = Stream(LIMITS)
    for at, words in enumerate(items):
        value.add(join_id(at // 3, at % 3 + 1), words)
    value.delete(join_id(0, 2))
    value.create_group(b"empty", 0, UNKNOWN)
    value.create_group(b"group", value.last_id, len(items))
    group = value.groups[b"group"]
    for at in range(len(items)):
        name = b"%d" % (at % 2)
        consumer = group.consumers.get(name) or value.create_consumer(group, name, 1 << at)
        group.deliver(join_id(at, at), consumer, 1 << at, at)
    value.account_pending(len(items))
    if len(items) % 2:
        for at, words in enumerate(items):
            value.record_iid(b"%d" % (at % 3), b"%d" % at + words[0], join_id(at, at), 0)
    if len(items) % 3 == 0:
        # Some have no owner. These are not in the order of their IDs.
        for at in (len(items) - 1, 0):
            group.nack(join_id(at, at), 0)
    return value


numbers = st.integers(-(1 << 63), (1 << 63) - 1).map(lambda number: b"%d" % number)

values: SearchStrategy[Value] = st.one_of(
    texts,
    texts.map(bytearray),
    st.lists(texts, min_size=1, max_size=12).map(_list),
    st.lists(texts, min_size=1, max_size=12).map(_set),
    st.lists(numbers, min_size=1, max_size=8).map(_set),
    # A hash keeps its encoding when a long value is overwritten, but not when it is loaded again.
    st.lists(st.tuples(texts, texts), min_size=1, max_size=12, unique_by=lambda item: item[0]).map(
        _hash
    ),
    st.lists(st.tuples(texts, scores), min_size=1, max_size=12).map(_sorted_set),
    st.lists(st.lists(texts, min_size=2, max_size=2), min_size=1, max_size=12).map(_stream),
)
