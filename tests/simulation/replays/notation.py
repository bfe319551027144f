"""Turns the bytes on a connection into one short line of text per message."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from typing import Any, Final

import hiredis

# Patterns and their replacements, which apply in this order.
ABBREVIATIONS: Final = (
    (r"[*$]\d+\r\n", ""),  # the framing of RESP that is nested in a string
    (r"\s+", " "),
    (r"^ECHO sentrio-completions:ADD \S+(?: \d+){5} [:+]?(.*?) ?$", r"reply(\1)"),
    (r"^ECHO sentrio-(?:transactions|completions):", ""),
    (r"^ECHO sentrio-slots:", "slot table: "),
    (r"^(found .*) :(\d+) $", r"\1 \2"),  # a recorded reply that is an integer
    (r" FACK \d+", ""),
    (r"\b(\d+)-\1\b", r"\1"),  # a range of one slot
    (r"\b[0-9a-f]{14,}([0-9a-f]{6})\b", r"\1"),  # IDs that contain a counter differ at the end
    (r" TRY [\d ]*", " "),  # the numbers of a transaction's locks
    (r" AT 2 .* TOKEN 1 (\d+) .* WRITE \d+", r" TOKEN \1 …"),  # its time, user and other options
    (r"(AWAIT_KEYS|served) \d+(\d{4})", r"\1 \2"),  # the ID of a wait
    (r"\d{9,}(\d{4})", r"…\1"),  # clocks and tokens
)


class Decoder:
    """Decodes one direction of a connection, and puts ``names`` in the place of hosts and IDs."""

    def __init__(self, names: dict[str, str]) -> None:
        self._names = names
        self._reader = hiredis.Reader()
        self._transaction: list[str] | None = None
        self._last_fsync = ""

    def feed(self, data: bytes) -> Iterator[str]:
        """Yield the messages that these bytes complete.

        The commands between MULTI and EXEC form one message, in brackets. Data other than RESP,
        such as the packets of the cluster bus, yield nothing.
        """
        for text in self._parse(data):
            if text == "MULTI":
                self._transaction = []
            elif self._transaction is None:
                yield self._omit_repeated_fsync(text)
            elif text == "EXEC":
                yield f"[{', '.join(self._transaction)}]"
                self._transaction = None
            elif text != "SELECT 0":
                self._transaction.append(text)

    def _parse(self, data: bytes) -> Iterator[str]:
        self._reader.feed(data)
        try:
            while (value := self._reader.gets()) is not False:
                yield _abbreviate(flatten(value), self._names)
        except hiredis.ProtocolError:
            self._reader = hiredis.Reader()

    def _omit_repeated_fsync(self, text: str) -> str:
        """Keep FSYNC only in the acknowledgements that report progress of the replica's disk."""
        if found := re.match(r"REPLCONF ACK \d+( FSYNC \d+)", text):
            if found[1] == self._last_fsync:
                return text.replace(found[1], "")
            self._last_fsync = found[1]
        return text


def flatten(value: object) -> str:
    """Return a RESP value as text, with spaces between the elements of arrays."""
    if isinstance(value, list):
        return " ".join(map(flatten, value))
    return value.decode("ascii", "replace") if isinstance(value, bytes) else str(value)


def _abbreviate(text: str, names: dict[str, str]) -> str:
    text = re.sub(r"([0-9a-f]{40}|10\.0\.0\.\d+)([: ]6379)?", lambda m: names.get(m[1], m[0]), text)
    text = re.sub(r'\{".*\}$', lambda found: _summarize(json.loads(found[0])), text)
    for pattern, replacement in ABBREVIATIONS:
        text = re.sub(pattern, replacement, text)
    return text.strip()


def _summarize(fields: dict[str, Any]) -> str:
    """Return the essence of one of the protocols' JSON objects."""
    match fields:
        case {"ballot": None}:
            return "poll"
        case {"ballot": _, "proposal": proposal}:
            return f"phase 2: {_summarize(proposal)}" if proposal else "phase 1"
        case {"vote": vote}:
            return _summarize_vote(vote)
        case {"members": members}:
            return f"members({', '.join(member['name'] for member in members)})"
        case {"changes": changes}:
            shards = [each for each in changes.items() if each[0].startswith("shard/")]
            return " ".join(sorted(map(_summarize_shard, shards))) or "no change of a shard"
        case {"member": member}:
            return str(member["name"])
        case {"lineage": _, "offset": offset}:
            return f"the logs agree up to {offset}"
        case {"lineage": lineage}:
            return f"ending at {lineage.partition(',')[0].partition(':')[2]}"
    return ", ".join(f"{name} {value}" for name, value in fields.items())


def _summarize_vote(vote: dict[str, Any]) -> str:
    decided = vote["record"]
    # Changes of the catalog that the node lacks matter more than the vote on the next epoch.
    if decided.get("changes") or not vote["promised"]:
        return f"decided: {_summarize(decided)}"
    return f"accepted: {_summarize(vote['proposal'])}" if vote["accepted"] else "promised"


def _summarize_shard(change: tuple[str, str]) -> str:
    key, value = change
    master, _, fence, _, slots = value.split(" ")
    return f"{key.removeprefix('shard/')}(master {master}, fence {fence}, slots {slots})"
