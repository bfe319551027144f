"""The search module, with its directives, its data type and the names of its metadata.

The functions import the implementation when they are first called, so that a server without such
values never loads it.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import TYPE_CHECKING, Final

from sentrio.node.module_api import (
    Module,
    SavedField,
    SavedFields,
    ValueType,
)

if TYPE_CHECKING:
    from sentrio.node.modules.search.suggestions.dictionary import SuggestionDictionary

module = Module("search", version=80800)

INDEXED_DB: Final = 0  # indexes cover this database, whichever one a client has selected

# The name prefixes of the module's metadata entries.
INDEX_PREFIX: Final = b"index:"
ALIAS_PREFIX: Final = b"alias:"
EXPIRY_PREFIX: Final = b"expiry:"
DELETING: Final = b"deleting"  # the value of that entry once a temporary index has expired

TIMEOUT: Final = module.directive(
    "search-timeout", 500, "Milliseconds after which a query fails. 0: no limit.", minimum=0
)
BUILD_TIMEOUT: Final = module.directive(
    "search-build-timeout",
    5000,
    "Milliseconds that a query waits for an index that is being built. 0: no limit.",
    minimum=0,
)
SAVES_INDEXES: Final = module.directive(
    "search-save-indexes", True, "Whether snapshots contain indexes of texts, vectors and shapes."
)
DEFAULT_DIALECT: Final = module.directive(
    "search-default-dialect", 1, "The dialect of queries that state none.", minimum=1, maximum=4
)
MAX_RESULTS: Final = module.directive(
    "search-max-search-results", 1_000_000, "The highest LIMIT of FT.SEARCH.", minimum=0
)


def _save_suggestions(dictionary: SuggestionDictionary) -> Iterator[list[SavedField]]:
    from sentrio.node.modules.search.suggestions import saving

    return saving.save(dictionary)


def _rewrite_suggestions(key: bytes, dictionary: SuggestionDictionary) -> Iterator[list[bytes]]:
    from sentrio.node.modules.search.suggestions import saving

    return saving.rewrite(key, dictionary)


def _load_suggestions(version: int, fields: SavedFields) -> SuggestionDictionary:
    from sentrio.node.modules.search.suggestions import saving

    return saving.load(version, fields)


SUGGESTIONS: Final[ValueType[SuggestionDictionary]] = module.data_type(
    "trietype0",
    version=1,
    fields=True,
    save=_save_suggestions,
    load=partial(_load_suggestions, 1),
    other_versions={version: partial(_load_suggestions, version) for version in (0, 2)},
    measure=lambda dictionary: dictionary.memory,
    copy=lambda dictionary: dictionary.copy(),
    rewrite=_rewrite_suggestions,
    reverts_edits=True,
)
