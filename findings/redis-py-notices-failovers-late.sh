#!/usr/bin/env bash
# redis-py 8.2.1 waits for more than a second for a master that was replaced after a fifth of one.
#
# When a connection breaks, RedisCluster reads the slots again at once. No failover is that fast, so it gets the old
# master, and it does not ask again for `topology_refresh_min_interval`, which is 1 s. Until then all its retries go to
# the dead address, at growing intervals. A smaller value ends the wait with the first retry after the failover.
#
# Valkey's own failover takes seconds, which hides this. Here CLUSTER FAILOVER TAKEOVER follows the kill after 0.2 s.
#
# Output: "default: more than 1 s", "topology_refresh_min_interval=0.05: less than 1 s".
# Exits with 0 as long as this is so. Usage: redis-py-notices-failovers-late.sh (needs micromamba)
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
MAMBA_ROOT_PREFIX=$folder/mamba micromamba create -q -y -p "$folder/valkey" \
    -c conda-forge valkey-server=9.1.0
"$folder/valkey/bin/valkey-server" --version
python3 -m venv "$folder/venv"
"$folder/venv/bin/pip" install -q --disable-pip-version-check redis==8.2.1 2>/dev/null

"$folder/venv/bin/python" - "$folder" <<'PYTHON' | tee "$folder/output"
import contextlib
import socket
import subprocess
import sys
import tempfile
import threading
import time

import redis

folder = sys.argv[1]


def wait_until(condition):
    for _ in range(600):
        with contextlib.suppress(redis.RedisError):
            if condition():
                return
        time.sleep(0.05)
    sys.exit("The cluster has not formed.")


def find_port():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


def start_node(stack):
    port, bus_port = find_port(), find_port()
    options = f"--port {port} --cluster-port {bus_port} --bind 127.0.0.1 --cluster-enabled yes"
    options += f" --repl-diskless-sync-delay 0 --logfile log --dir {tempfile.mkdtemp(dir=folder)}"
    process = stack.enter_context(
        subprocess.Popen([f"{folder}/valkey/bin/valkey-server", *options.split()])
    )
    stack.callback(process.kill)
    client = redis.Redis("127.0.0.1", port)
    wait_until(client.ping)
    return process, client, port, bus_port


def measure(**options):
    with contextlib.ExitStack() as stack:
        process, master, port, bus_port = start_node(stack)
        _, replica, _, _ = start_node(stack)
        master.execute_command("CLUSTER ADDSLOTSRANGE", 0, 16383)
        replica.execute_command("CLUSTER MEET", "127.0.0.1", port, bus_port)
        name = master.execute_command("CLUSTER MYID")
        wait_until(lambda: replica.execute_command("CLUSTER REPLICATE", name))
        wait_until(lambda: len(master.execute_command("CLUSTER", "SLOTS")[0]) == 4)
        wait_until(lambda: replica.info("replication")["master_link_status"] == "up")
        cluster = redis.RedisCluster("127.0.0.1", port, **options)
        cluster.set("order", 1)
        time.sleep(1.5)  # the client's first reading of the slots counts, too
        process.kill()
        process.wait()
        began = time.monotonic()
        threading.Timer(0.2, replica.execute_command, ["CLUSTER FAILOVER", "TAKEOVER"]).start()
        cluster.set("order", 2)
        seconds = time.monotonic() - began
        print(f"{seconds:.2f} s", file=sys.stderr)
        return "more than 1 s" if seconds > 1 else "less than 1 s"


print("default:", measure())
print("topology_refresh_min_interval=0.05:", measure(topology_refresh_min_interval=0.05))
PYTHON
diff "$folder/output" - <<'EXPECTED'
default: more than 1 s
topology_refresh_min_interval=0.05: less than 1 s
EXPECTED
