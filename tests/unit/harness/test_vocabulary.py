"""The check for retired words."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.tools import vocabulary
from tests.tools.vocabulary import Vocabulary

WORDS = Vocabulary("# comment\n\nfoo foos -> bar\nBIG -> MAX_\nis_odd -> is_pending\n")


@pytest.mark.parametrize(
    "line", ["a foo.", "Foos", "self._foo_ms", "class TCPFooPool:", "router-foo", "FOO_MS = 1"]
)
def test_a_word_is_found_in_prose_and_in_identifiers(line: str) -> None:
    (message,) = WORDS.check(line)
    assert message.endswith("has a retired word. Use: bar")


@pytest.mark.parametrize(
    ("line", "count"),
    [
        ("_BIG_KEY = BIG", 2),
        ("a big key, or BigKey", 0),
        ("self._is_odd", 1),
        ("is_odd_number", 0),
        ("food", 0),
        ("foo  # retired: ok", 0),
    ],
)
def test_only_what_the_list_names_is_found(line: str, count: int) -> None:
    assert len(WORDS.check(line)) == count


def test_names_and_lines_of_files_are_reported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(vocabulary, "ROOT", tmp_path)
    monkeypatch.setattr(vocabulary, "WORDS", tmp_path / "words.txt")
    vocabulary.WORDS.write_text("foo -> bar\n")
    (tmp_path / "node").mkdir()
    (tmp_path / "node/bar.py").write_text("bar = 1\n")
    assert vocabulary.main() == 0
    (tmp_path / "node/foo.py").write_text("bar = 1\nfoo = 2\n")
    assert vocabulary.main() == 1
    places = [line.split(": ")[0] for line in capsys.readouterr().out.splitlines()]
    assert places == ["node/foo.py:0", "node/foo.py:2"]
