"""HIGHLIGHT and SUMMARIZE."""

from __future__ import annotations

from typing import Any, Final

import pytest

from tests.support.clients.wire import OK
from tests.support.engine.inprocess import LocalClient
from tests.support.samples.phonetics import PHONETIC, needs_phonetics

TITLE: Final = "Running shoes, by Smyth"
BODY: Final = "The runner runs in red shoes.  Red is fast"
FILLER: Final = " one two three four five six seven eight nine ten "


@pytest.fixture(autouse=True)
def _index(client: LocalClient) -> None:
    client("CONFIG", "SET", "slow-read-threshold", -1, "search-timeout", 0)
    schema = f"title TEXT {PHONETIC} body TEXT year NUMERIC"
    assert client("FT.CREATE", "i", "SCHEMA", *schema.split()) == OK
    client("HSET", "k", "title", TITLE, "body", BODY, "year", 2024, "note", "red note")


def show(client: LocalClient, query: str, options: str, index: str = "i") -> Any:
    """Return the fields of the first hit, or the text of an error."""
    reply: Any = client("FT.SEARCH", index, query, *options.split(), "DIALECT", 2)
    if not isinstance(reply, list):
        return repr(reply)
    words = [word.decode() for word in reply[2]]
    return dict(zip(words[::2], words[1::2], strict=True))


@pytest.mark.parametrize(
    ("query", "marked"),
    [
        ("run", "Running runs"),
        ('"red shoes"', "shoes red shoes Red"),
        ("run*", "Running runner runs"),
        ("%fest%", "fast"),
        pytest.param("smith", "Smyth", marks=needs_phonetics),
        ("quick", "fast"),
        ("@title:shoe", "shoes shoes"),
        ("fast | (red missing)", "fast"),
        ("fast ~red -(runner missing)", "red Red fast"),
        ("@year:[0 inf]", ""),
    ],
)
def test_the_terms_that_have_matched_are_marked(
    client: LocalClient, query: str, marked: str
) -> None:
    client("FT.SYNUPDATE", "i", "speed", "quick", "fast")
    fields = show(client, query, "HIGHLIGHT TAGS | |")
    assert f"{fields['title']} {fields['body']}".split("|")[1::2] == marked.split()
    plain = {name: text.replace("|", "") for name, text in fields.items()}
    assert plain == {"title": TITLE, "body": BODY, "year": "2024", "note": "red note"}
    assert fields["note"] == "red note"


def test_matches_are_marked_without_ranking(client: LocalClient) -> None:
    fields = show(client, "fast @year:[0 inf]", "SCORER DOCSCORE HIGHLIGHT")
    assert fields["body"].endswith("<b>fast</b>")


def test_fields_select_and_order_the_reply(client: LocalClient) -> None:
    fields = show(client, "shoes", "HIGHLIGHT FIELDS 1 body")
    assert list(fields) == ["body", "title", "year", "note"]
    assert (fields["title"], fields["body"]) == (TITLE, BODY.replace("shoes", "<b>shoes</b>"))
    options = "RETURN 2 title year HIGHLIGHT FIELDS 2 title body TAGS [ ] SUMMARIZE SEPARATOR !"
    assert show(client, "shoes", options) == {"title": "[shoes], by!", "year": "2024"}


@pytest.mark.parametrize(
    ("query", "options", "summary"),
    [
        ("tea|rare", "LEN 0", "tea... tea one rare... tea... "),
        ("tea|rare", "LEN 0 FRAGS 1", "tea one rare... "),
        ("tea", "LEN 4 FRAGS 2 SEPARATOR /", "tea one two/nine ten tea one rare/"),
        ("tea", "FRAGS 0", ""),
        ("rare", "LEN 2 HIGHLIGHT", "one <b>rare</b> one... "),
        ("shoes", "LEN 1 FRAGS 2", "Green tea one"),
    ],
)
def test_summaries(client: LocalClient, query: str, options: str, summary: str) -> None:
    client("HSET", "k", "body", f"Green tea {FILLER}tea one rare{FILLER}tea")
    assert show(client, query, f"SUMMARIZE FIELDS 1 body {options}")["body"] == summary


def test_rare_words_decide_between_fragments(client: LocalClient) -> None:
    client("HSET", "k", "body", f"tea{FILLER}rare")
    for number in range(5):
        client("HSET", f"other:{number}", "body", "tea")
    assert show(client, "tea rare", "SUMMARIZE FRAGS 1 LEN 0")["body"] == "rare... "


def test_json_strings_are_marked(client: LocalClient) -> None:
    schema = "$.name AS name TEXT $.list AS list TEXT $.list[*] AS each TEXT"
    client("FT.CREATE", "j", "ON", "JSON", "SCHEMA", *schema.split())
    client("JSON.SET", "d", "$", '{"name":"Grüner Tee","list":["tee"]}')
    fields = show(client, "tee", "RETURN 2 name list HIGHLIGHT", "j")
    assert fields == {"name": "Grüner <b>Tee</b>", "list": '["tee"]'}
    assert "requires RETURN" in show(client, "tee", "HIGHLIGHT", "j")
    assert "multi-value" in show(client, "tee", "RETURN 1 each SUMMARIZE", "j")


def test_json_strings_are_marked_in_dialect_3(client: LocalClient) -> None:
    schema = "$.name AS name TEXT $.list AS list TEXT $.note AS note TEXT"
    client("FT.CREATE", "j", "ON", "JSON", "SCHEMA", *schema.split())
    client("JSON.SET", "d", "$", '{"name":"green tea","list":["tea"],"note":"hot"}')
    options = "RETURN 3 name list note HIGHLIGHT DIALECT 3"
    reply: Any = client("FT.SEARCH", "j", "tea", *options.split())
    assert reply[2][1::2] == [b"green <b>tea</b>", b'[["tea"]]', b'["hot"]']


def test_errors(client: LocalClient) -> None:
    assert "Bad arguments for HIGHLIGHT" in show(client, "*", "HIGHLIGHT FIELDS 9 body")
    assert "Bad arguments for SUMMARIZE" in show(client, "*", "SUMMARIZE LEN -1")
    assert "`note` is not in schema" in show(client, "*", "HIGHLIGHT FIELDS 1 note")
    assert "at most 1024" in show(client, "*", "SUMMARIZE SEPARATOR " + "x" * 1025)
    client("FT.CREATE", "plain", "NOHL", "SCHEMA", "body", "TEXT")
    assert "Cannot use HIGHLIGHT" in show(client, "missing", "HIGHLIGHT", "plain")
