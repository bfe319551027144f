"""A real master runs out of memory between a change and its logging."""

from __future__ import annotations

import resource
import sys
from pathlib import Path

import pytest
from redis.backoff import NoBackoff
from redis.exceptions import ResponseError
from redis.retry import Retry

from sentrio.testing import Cluster, scale_timeout

VALUE_BYTES = 40 << 20


@pytest.mark.provokes_bug
@pytest.mark.skipif(sys.platform != "linux", reason="needs prlimit")
def test_a_write_that_does_not_fit_into_the_log_ends_only_its_master() -> None:
    with Cluster(shards=1, directives={"appendonly": "yes"}) as cluster:
        master = cluster.masters[0]
        options = {"retry": Retry(NoBackoff(), 0), "socket_timeout": scale_timeout(60)}
        with cluster.router.client(**options) as client:
            client.set("large", "old")
            # There is room for the value, but not for its copy in the log.
            pages = int(Path(f"/proc/{master.pid}/statm").read_text().split()[0])
            limit = pages * resource.getpagesize() + VALUE_BYTES * 3 // 2
            resource.prlimit(master.pid, resource.RLIMIT_AS, (limit, limit))
            with pytest.raises(ResponseError, match="crashed its master"):
                client.set("large", b"x" * VALUE_BYTES)
            assert master.wait_for_exit() == 1
            assert "MemoryError" in master.log
            master.log_path.write_text("")  # the report would fail the test when the cluster stops
            assert client.strlen("large") == len("old")
