"""ACL and its subcommands, with valid and invalid rules."""

from __future__ import annotations

from hypothesis import strategies as st

from tests.differential.grammar import Command, Words, among, counts, either, optional, some
from tests.differential.pair import comparing, kind, plain, unordered
from tests.support.clients.wire import Reply

X = b"2d711642b726b04401627ca9fbac32f5c8530fb1903cc4db02258717921a4881"


def as_denial(reply: Reply) -> object:
    """Normalise the beginning of ACL DRYRUN's reply, where 7.2 names the user."""
    if isinstance(reply, bytes) and b" has no permissions " in reply:
        return reply.partition(b" has no permissions ")[2]
    return plain(reply)


names = [b"get", b"set", b"config", b"config|get", b"config|set", b"object", b"select", b"eval"]
categories = [b"all", b"read", b"write", b"string", b"hash", b"admin", b"fast", b"scripting"]
patterns = [b"*", b"a*", b"a", b"", b"[ab]?", b"x:*"]


def combine(marks: list[bytes], texts: list[bytes]) -> Words:
    return among(*[mark + text for mark in marks for text in texts])


own_rules = either(
    combine([b"+", b"-"], [*names, b"nosuch", b"", b"GET", b"get|x", b"config|nosuch", b"get|"]),
    combine([b"+@", b"-@"], [*categories, b"nosuch", b"READ"]),
    combine([b"~", b"%R~", b"%W~", b"%RW~", b"%~", b"%X~", b"&"], patterns),
    among(b"allkeys", b"resetkeys", b"allchannels", b"resetchannels", b"allcommands", b"ResetKeys"),
    among(b"nocommands", b"bogus", b"~a b", b"%", b"&a b"),
)
older_rules = either(
    own_rules,
    own_rules,
    among(b"on", b"off", b"nopass", b"resetpass", b"reset", b"clearselectors", b"", b"ON"),
    among(b"sanitize-payload", b"skip-sanitize-payload", b">x", b"<x", b">", b"#" + X, b"!" + X),
    among(b"#abc", b"!abc", b"(+get ~x)", b"(%R~x -@all +@read)", b"()", b"( )", b"(on)"),
    among(b")", b"~x)", b"(allkeys &a)", b"+config|get|x", b"+config|nosuch|x"),
)
# Redis 7.0 reads selectors within selectors differently.
rules = either(*[older_rules] * 9, among(b"(", b"(+get"))
user = among(b"u", b"u", b"v", b"default", b"a b")
INQUIRIES = [
    Command("ACL DELUSER", some(among(b"u", b"v", b"w"))),
    Command("ACL USERS"),
    Command("ACL GETUSER", user),
    Command("ACL LIST", weight=2),
    Command("ACL WHOAMI"),
    # Without an argument, Redis 8.8 names more categories.
    Command("ACL CAT", among(b"geo", b"Transaction", b"nosuch"), check=unordered, mangle=False),
    Command("ACL GENPASS", optional(counts), check=kind),
    Command("ACL LOG", optional(among(b"RESET", b"-1", b"x")), check=kind),
    Command("ACL LOAD"),
    Command("ACL SAVE"),
    Command("ACL HELP", check=kind),
]
SETTING, OLDER_SETTING = (
    Command("ACL SETUSER", user, some(each, least=0, most=6), weight=8, mangle=False)
    for each in (rules, older_rules)
)
PROBES = [
    Command(
        "ACL DRYRUN",
        among(b"u", b"v", b"w", b"default"),
        either(
            among(b"get", b"ping", b"auth", b"nosuch", b"config"),
            *[
                st.just(request.split())
                for request in (
                    *(b"get a", b"get x", b"get ab", b"set a b", b"set a b get", b"config get x"),
                    *(b"config set x y", b"object encoding a", b"publish a b", b"subscribe a x:1"),
                    *(b"psubscribe a*", b"eval x 1 a", b"select 0", b"mget a b x:1", b"hset a b c"),
                    *(b"hget a b", b"copy a x:1", b"exists a", b"auth x", b"acl list", b"get ''"),
                )
            ],
        ),
        weight=4,
        check=comparing(as_denial),
        mangle=False,
    )
]

RULES = [SETTING, *INQUIRIES, *PROBES]
