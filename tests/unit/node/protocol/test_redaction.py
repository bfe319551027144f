"""The logins of URLs are hidden, in a time that grows no faster than the text."""

import pytest

from sentrio.node.protocol.redaction import redact_urls


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("redis://shop:a@b@host:1", "(redacted)@host:1"),
        ("see ('redis://:a'b@host') now", "see ('(redacted)@host') now"),
        ("x:y@1.2.3.4 and x:y@7up", "(redacted)@1.2.3.4 and (redacted)@7up"),
        ("redis://:a@host:1@16379", "(redacted)@host:1@16379"),
        ("host:1@16379, ann@host:1, a: @b", "host:1@16379, ann@host:1, a: @b"),
    ],
)
def test_only_logins_are_hidden(text, expected):
    assert redact_urls(text) == expected


@pytest.mark.parametrize("part", ["a", ":", '"a":', "a:1@2,", "@"])
def test_a_long_word_is_read_once(part):
    """A sentinel's file has such words. Reading one again from each position would take hours."""
    text = part * (2_000_000 // len(part))
    assert redact_urls(text) == text
