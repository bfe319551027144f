"""The dictionary-encoded copies of strings."""

from __future__ import annotations

from random import Random

import pytest

from sentrio.node.modules.search.fields import sortable
from sentrio.node.modules.search.fields.sortable import ABSENT, TOO_LONG, StringColumn


def test_a_column_equals_a_dict_and_reuses_its_codes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sortable, "MAX_SHARED_STRINGS", 3)
    random, column = Random(0), StringColumn()
    expected: dict[int, bytes | None] = {}
    for _ in range(3000):
        doc = random.randrange(20)
        value = random.choice([None, b"", b"x" * 200, *(b"%d" % n for n in range(9))])
        column.put_if_short(doc, value)
        expected[doc] = value
        for doc, value in expected.items():
            code = int(column.codes.get(doc))
            assert {ABSENT: None, TOO_LONG: b"x" * 200}.get(code, column.values[code]) == value
    assert len(column.values) <= 22
    for doc in expected:
        column.put(doc, None)
    assert column.memory == column.codes.memory
