"""`redis://` and `rediss://` URLs."""

from __future__ import annotations

import pytest

from sentrio.node.client.url import ServerUrl, parse_address_or_url


@pytest.mark.parametrize(
    ("text", "address", "credentials", "is_secure"),
    [
        ("redis://db", "db:6379", ("", ""), False),
        ("REDISS://db:7000/3", "db:7000", ("", ""), True),
        ("valkeys://[::1]:7000", "[::1]:7000", ("", ""), True),
        ("redis://secret@db", "db:6379", ("", "secret"), False),
        ("redis://:a%2Fb@c@db/", "db:6379", ("", "a/b@c"), False),
        ("redis://ada:a:b@db", "db:6379", ("ada", "a:b"), False),
    ],
)
def test_urls(text: str, address: str, credentials: tuple[str, str], is_secure: bool) -> None:
    url = parse_address_or_url(text)
    assert isinstance(url, ServerUrl)
    assert (str(url), url.credentials[:2], url.is_secure) == (address, credentials, is_secure)


@pytest.mark.parametrize(
    "text",
    [
        "http://:secret@db",
        "redis://:secret@",
        "redis://:secret@db:0",
        "redis://:secret@db:65536",
        "redis://:secret/x@db",
        "redis://ada:1#secret@db",
        "redis://ada:1?secret@db",
        "redis://:secret@[::1",
    ],
)
def test_errors_do_not_show_the_password(text: str) -> None:
    with pytest.raises(ValueError, match="://") as raised:
        parse_address_or_url(text)
    assert "secret" not in str(raised.value)
