"""The mixed traffic of `./run bench shop`, checked for lost and repeated writes."""

from __future__ import annotations

import re
from collections import Counter
from typing import Any, Final

from bench.exchanges import TIMEOUT_SECONDS, Address
from bench.shop.catalogue import CONSUMERS, ShopRequest, draw_requests, list_data
from bench.shop.load import Latencies, OpenLoad
from tests.support.clients.wire import Client

USERS: Final = 2_000
_COUNTING: Final = re.compile(rb"\n(INCR|DECR)\r\n\$\d+\r\n(\S+)")


class ShopTraffic(OpenLoad):
    """Clients of one router that never retry, and expect no error even during a fault.

    Nobody subscribes to the shop's messages, because a failover may disconnect subscribers. The
    checked workload has subscribers that reconnect.
    """

    def __init__(self, address: Address) -> None:
        self.request_count = 0
        self.job_count = 0
        self.longest_wait_seconds = 0.0
        self._address = address
        self._counters: Counter[bytes] = Counter()  # the value that each key must have
        self._latencies = Latencies()
        with Client(address, timeout=TIMEOUT_SECONDS) as client:
            for each in list_data(USERS):
                client.send_all(each.generate(), 50)
        requests = [
            each._replace(data=each.data % 0, has_payload=False)
            if b"PUBLISH" in each.data
            else each
            for each in draw_requests(USERS)
        ]
        workers = [kind for kind in CONSUMERS if not kind.is_subscriber]
        super().__init__(address, requests, consumers=workers)

    def run(self, rate: float, seconds: float) -> None:
        """Send ``rate`` requests per second. Raises LoadFailed if a reply or a job is wrong."""
        self.request_count += self.offer(rate, seconds, self._latencies)

    def settle(self) -> None:
        """Wait for all replies and jobs, and check the counters. The shop's keys then stay put."""
        latencies, self._latencies = self._latencies, Latencies()
        self.finish(latencies)
        self.job_count += len(latencies.jobs)
        self.longest_wait_seconds = max([self.longest_wait_seconds, *latencies.requests])
        with Client(self._address, timeout=TIMEOUT_SECONDS) as client:
            values: Any = client("MGET", *self._counters)
            found = {key: int(each or 0) for key, each in zip(self._counters, values, strict=True)}
            assert found == self._counters
            # These keys would expire while replicas are compared with their masters.
            limits: Any = client("KEYS", "limit:*")
            client("DEL", *limits)

    def _send(self, request: ShopRequest, arrival: float) -> None:
        for command, key in _COUNTING.findall(request.data):
            self._counters[key] += 1 if command == b"INCR" else -1
        super()._send(request, arrival)
