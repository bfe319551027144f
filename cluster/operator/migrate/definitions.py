"""Reads the definitions of modules, such as search indexes, from a server without a snapshot."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final

from sentrio.cluster.operator.backup.attempts import is_transient
from sentrio.cluster.operator.backup.verification import TRANSLATIONS
from sentrio.cluster.operator.cli.replies import format_data
from sentrio.cluster.operator.migrate.index_replies import restate_index
from sentrio.cluster.operator.model.node_pool import NodePool
from sentrio.node.client.address import Address
from sentrio.node.client.codec import Reply, Request, raise_if_error
from sentrio.node.client.errors import ErrorReply
from sentrio.node.module_api.metadata import INITIAL, Revision, parse_revision

# FT.INFO does not show PHONETIC, but this query is valid only if some field has that option.
PHONETIC_QUERY: Final = b"qzxwv=>{$phonetic:true}"
HIDDEN_BY_FT_INFO: Final = (
    "dictionaries for spelling, and the options TEMPORARY, EF_RUNTIME, SEARCH_WINDOW_SIZE and "
    "EPSILON of search indexes, unless the source shows them"
)
HIDDEN_ALIASES: Final = "the aliases of search indexes, which the source cannot list"


@dataclass(slots=True)
class LiveDefinitions:
    """What a server tells about the definitions of its modules.

    ``omissions`` describes the definitions that cannot be carried over, including the kinds of
    which the server does not tell whether it has any.
    """

    metadata: Revision = INITIAL
    omissions: list[str] = field(default_factory=list)


async def read_definitions(pool: NodePool, address: Address) -> LiveDefinitions:
    """Read a master's definitions. Raises Unreachable, and ErrorReply if a retry may succeed."""
    dump, names = await _ask(pool, address, [["MODULE", "DUMP"], ["FT._LIST"]])
    if isinstance(dump, bytes):
        return LiveDefinitions(parse_revision(dump))
    found = LiveDefinitions()
    if not isinstance(names, ErrorReply):
        for name in sorted(names):
            await _read_index(pool, address, name, found)
    elif "unknown command" not in names.text:
        found.omissions.append(f"any search indexes (FT._LIST: {names.text})")
    return found


async def _read_index(
    pool: NodePool, address: Address, name: bytes, found: LiveDefinitions
) -> None:
    """Add an index to the metadata or to the omissions of ``found``."""
    requests: list[Request] = [[each, name] for each in ("FT.INFO", "FT.SYNDUMP", "FT.ALIASLIST")]
    requests.append(["FT.EXPLAIN", name, PHONETIC_QUERY])
    info, synonyms, aliases, phonetic = await _ask(pool, address, requests)
    found.omissions.append(HIDDEN_BY_FT_INFO)
    if isinstance(aliases, ErrorReply):
        found.omissions.append(HIDDEN_ALIASES)
        aliases = []
    subject = f"the search index {format_data(name)}"
    try:
        commands = restate_index(name, raise_if_error(info), raise_if_error(synonyms), aliases)
        found.metadata = TRANSLATIONS.import_commands(found.metadata, commands)
    except (ErrorReply, ValueError) as error:
        found.omissions.append(f"{subject} ({error})")
        return
    if not isinstance(phonetic, ErrorReply) and any(b"TEXT" in each for each in commands):
        found.omissions.append(f"the option PHONETIC of {subject} (FT.INFO hides its fields)")


async def _ask(pool: NodePool, address: Address, requests: list[Request]) -> list[Reply]:
    """Return the replies, including errors. Raises an error instead if a retry may succeed."""
    replies = await pool.pipeline(address, requests)
    for reply in replies:
        if isinstance(reply, ErrorReply) and is_transient(reply):
            raise reply
    return replies
