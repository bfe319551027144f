#!/usr/bin/env bash
# When `trio.open_tcp_stream` (0.35.0) fails, its nursery, socket and frames stay in memory until the
# cyclic collector runs. trio collects each attempt's error in a list, and the error's traceback
# leads back to that list. A successful call leaves nothing behind. If a program calls `gc.freeze()`
# while an attempt is under way, the cycle is never freed.
#
# Output: "nurseries left by 10 connections: 0 if they succeed, 10 if they are refused".
# Exits with 0 as long as this is so. Usage: trio-failed-connect-leaves-a-cycle.sh
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder/venv"
"$folder/venv/bin/pip" install -q --disable-pip-version-check trio==0.35.0
"$folder/venv/bin/python" - <<'PYTHON'
import gc
import socket
import sys

import trio


def count_nurseries():
    return sum(type(each) is trio.Nursery for each in gc.get_objects())


async def connect_ten_times(address):
    gc.collect()
    before = count_nurseries()
    for _ in range(10):
        try:
            await (await trio.open_tcp_stream(*address)).aclose()
        except OSError:
            pass
    await trio.lowlevel.checkpoint()
    return count_nurseries() - before


gc.disable()
with socket.socket() as server:
    server.bind(("127.0.0.1", 0))
    refused = trio.run(connect_ten_times, server.getsockname())
    server.listen(16)
    accepted = trio.run(connect_ten_times, server.getsockname())
print(
    f"trio {trio.__version__}; nurseries left by 10 connections: "
    f"{accepted} if they succeed, {refused} if they are refused"
)
sys.exit((accepted, refused) != (0, 10))
PYTHON
