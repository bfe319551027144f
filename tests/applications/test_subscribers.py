"""nchan and socket.io, unchanged: no subscriber has a gap without a disconnection."""

from __future__ import annotations

import itertools
import os
import re
import urllib.request
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

import pytest

from sentrio.node.protocol.slots import key_slot
from sentrio.testing import Cluster, scale_timeout, wait_until
from sentrio.testing.ports import free_port
from tests.applications.programs import Program, Programs
from tests.support.clients.background import Background

pytestmark = [pytest.mark.long, pytest.mark.timeout(scale_timeout(300))]

NGINX_PREFIX: Final = Path(os.environ.get("NGINX_PREFIX", "/usr"))
NCHAN: Final = NGINX_PREFIX / "lib/nginx/modules/ngx_nchan_module.so"
NGINX_CONFIG: Final = """
load_module {module};
daemon off; pid pid; error_log stderr warn;
events {{}}
http {{
    access_log off;
    client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp;
    uwsgi_temp_path tmp; scgi_temp_path tmp;
    upstream store {{ nchan_redis_server {url}; }}
    server {{
        listen 127.0.0.1:{port};
        location / {{
            nchan_pubsub; nchan_channel_id room; nchan_redis_pass store;
            nchan_message_buffer_length 10000;
        }}
    }}
}}
"""
# An EventSource client that starts over whenever it has lost its connection.
LISTEN: Final = """while :; do curl -sN -H 'Accept: text/event-stream' "$0"
    echo; echo 'data: disconnected'; sleep 0.2; done"""
MESSAGES_PER_STAGE: Final = 10


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with Cluster(shards=2) as started:
        yield started


class Publisher(Background):
    """Posts increasing numbers to a web server."""

    def __init__(self, port: int) -> None:
        super().__init__()
        self.acknowledged: list[int] = []
        self._url = f"http://127.0.0.1:{port}/"

    def run(self) -> None:
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        numbers = itertools.count()
        while not self.stopping.wait(0.01):
            number = next(numbers)
            # nchan may never answer a request that arrives while it is connecting.
            with suppress(OSError), opener.open(self._url, b"%d" % number, scale_timeout(1)):
                self.acknowledged.append(number)


def list_runs(subscriber: Program) -> list[list[int]]:
    """Return the numbers that the subscriber has printed, for each connection that had any."""
    texts = subscriber.output.split("data: disconnected")
    runs = [list(map(int, re.findall(r"data: (\d+)\n", text))) for text in texts]
    return [run for run in runs if run]


def check_no_silent_gap(cluster: Cluster, port: int, subscriber: Program, channel: str) -> None:
    def await_messages() -> None:
        goal = len(publisher.acknowledged) + MESSAGES_PER_STAGE
        wait_until(lambda: len(publisher.acknowledged) >= goal, "acknowledgements", 60)
        last = publisher.acknowledged[-1]
        wait_until(lambda: any(run[-1] >= last for run in list_runs(subscriber)), "messages", 60)

    with Publisher(port) as publisher:
        await_messages()
        for _ in range(2):
            (other,) = (each for each in cluster.masters if each is not cluster.master_of(channel))
            cluster.reshard(key_slot(channel.encode()), other)
            await_messages()
        cluster.failover(channel)
        await_messages()
        assert len(list_runs(subscriber)) == 1, "disconnected without a fault"
        for master in cluster.masters:
            with master.killed():
                await_messages()
        await_messages()
    acknowledged = set(publisher.acknowledged)
    for run in list_runs(subscriber):
        expected = [number for number in publisher.acknowledged if run[0] <= number <= run[-1]]
        assert [number for number in run if number in acknowledged] == expected


def test_nchan(cluster: Cluster, programs: Programs, tmp_path: Path) -> None:
    if not NCHAN.exists():
        pytest.skip("needs nchan (Debian: apt-get install nginx libnginx-mod-nchan curl)")
    ports = free_port(), free_port()
    for port in ports:
        folder = tmp_path / str(port)
        folder.mkdir()
        url = f"redis://{cluster.router.endpoint}"
        (folder / "conf").write_text(NGINX_CONFIG.format(module=NCHAN, url=url, port=port))
        programs.start(str(NGINX_PREFIX / "sbin/nginx"), "-p", str(folder), "-c", "conf")
    subscriber = programs.start("sh", "-c", LISTEN, f"http://127.0.0.1:{ports[1]}/", no_proxy="*")
    check_no_silent_gap(cluster, ports[0], subscriber, "{channel:/room}")


def test_socket_io(cluster: Cluster, programs: Programs, packages: Path) -> None:
    script, port = Path(__file__).with_name("socket_io.js"), free_port()
    subscriber = programs.start(
        "node", str(script), str(cluster.router.port), NODE_PATH=str(packages), HTTP_PORT=str(port)
    )
    check_no_silent_gap(cluster, port, subscriber, "socket.io#/#")
