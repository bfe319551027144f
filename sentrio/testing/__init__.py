"""Servers, sentinels and clusters for tests, with the failures in them (`docs/testing.md`).

pytest finds the fixtures `sentrio_server`, `sentrio_sentinels` and `sentrio_cluster` by itself.
These are the same objects without pytest:

```python
from sentrio.testing import Cluster

with Cluster() as cluster:
    client = cluster.client()
    with cluster.master_of("order:1").killed():
        client.set("order:1", "paid")
```

All names are imported when they are first used, because pytest imports this package in each
project.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from sentrio.testing.cluster import Cluster, Shard
    from sentrio.testing.errors import NotWhole, StartFailed, Unsupported
    from sentrio.testing.outages import Outage
    from sentrio.testing.process import Node
    from sentrio.testing.sentinels import Sentinels
    from sentrio.testing.server import Server
    from sentrio.testing.waiting import scale_timeout

__all__ = [
    "Cluster",
    "Node",
    "NotWhole",
    "Outage",
    "Sentinels",
    "Server",
    "Shard",
    "StartFailed",
    "Unsupported",
    "scale_timeout",
]

_MODULES: Final = {
    "Cluster": "cluster",
    "Node": "process",
    "NotWhole": "errors",
    "Outage": "outages",
    "Sentinels": "sentinels",
    "Server": "server",
    "Shard": "cluster",
    "StartFailed": "errors",
    "Unsupported": "errors",
    "scale_timeout": "waiting",
}


def __getattr__(name: str) -> Any:
    if name not in _MODULES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(f"{__name__}.{_MODULES[name]}"), name)
