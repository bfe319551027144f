"""The users that the manual suggests for applications can do no more than it says."""

import re
from contextlib import closing

import pytest

from tests.support.checkout.installation import ROOT
from tests.support.clients.wire import OK
from tests.support.engine.inprocess import LocalServer

RECIPES = [
    found
    for page in ("security", "kubernetes")
    for found in re.findall(
        r"^(?:ACL SETUSER|user) (shop|report) (.+)$",
        (ROOT / f"docs/how-to/{page}.md").read_text(),
        re.MULTILINE,
    )
]
DENIED = [
    *("GET session:token", "SCAN 0", "KEYS *", "RANDOMKEY", "CLUSTER GETKEYSINSLOT 1 10"),
    *("CLIENT TRACKING ON BCAST", "PSUBSCRIBE __key*", "PUBSUB CHANNELS", "PUBSUB SHARDCHANNELS"),
    *("CLIENT KILL TYPE normal", "CLIENT LIST", "CLIENT PAUSE 1", "CLIENT UNBLOCK 1", "MONITOR"),
    *("FUNCTION LIST", "FUNCTION LOAD REPLACE x", "FUNCTION FLUSH", "SCRIPT FLUSH", "SCRIPT KILL"),
    *("FLUSHDB", "SLOWLOG GET", "CONFIG GET *", "SORT_RO shop:a GET *", "ACL LIST"),
    "CLUSTERSCAN 0",
]


def test_the_recipes_are_found():
    assert [name for name, _ in RECIPES] == ["shop", "report", "shop"]


@pytest.mark.parametrize(("name", "rules"), RECIPES, ids=range(len(RECIPES)))
def test_a_recipe_gives_only_what_it_says(name, rules):
    with closing(LocalServer()) as server:
        client = server.connect()
        assert client("ACL", "SETUSER", name, *rules.split()) == OK

        def allows(request):
            return client("ACL", "DRYRUN", name, *request.split()) == OK

        assert list(filter(allows, DENIED)) == []
        assert all(map(allows, ["GET shop:a", "PING", "HELLO 3", "CLIENT SETINFO lib-name a"]))
        for request in ("SET shop:a 1", "PUBLISH shop:news a", "SCRIPT LOAD a", "MULTI"):
            assert allows(request) is (name == "shop"), request
