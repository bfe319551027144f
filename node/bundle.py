"""The list of the bundled modules, which is all that the servers know about `node/modules/`.

To leave a module out, remove it here. A module that is listed but missing stops every server at its
start, because a damaged installation must not run without the types of its data.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from sentrio.node.module_api import Module
from sentrio.node.modules.json.declaration import module as json_module
from sentrio.node.modules.probabilistic.declaration import module as probabilistic_module
from sentrio.node.modules.search.declaration import module as search_module
from sentrio.node.modules.timeseries.declaration import module as timeseries_module

BUNDLED_MODULES: Final[Sequence[Module]] = (
    json_module,
    search_module,
    probabilistic_module,
    timeseries_module,
)
