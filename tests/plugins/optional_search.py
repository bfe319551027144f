"""A pytest plugin that lets the quick tests pass where the packages of search have no wheels.

It skips the unit tests of search, and all tests that are marked `needs_search`.
"""

from __future__ import annotations

from importlib.util import find_spec
from pathlib import Path
from typing import Final

import pytest

from sentrio.node.module_api.packages import SEARCH_PACKAGES

HAS_SEARCH: Final = all(map(find_spec, SEARCH_PACKAGES))


def pytest_ignore_collect(collection_path: Path) -> bool | None:
    return True if not HAS_SEARCH and collection_path.match("unit/node/modules/search") else None


def pytest_runtest_setup(item: pytest.Item) -> None:
    if not HAS_SEARCH and item.get_closest_marker("needs_search"):
        pytest.skip("needs the packages of search, as does all of tests/unit/node/modules/search")
