"""Breaks the cluster that `sentrio up` runs in this directory, for `docs/tutorial/shop.md`."""

import json
import os
import signal
import socket
import sys
import time
from typing import Any

import click

CONTROL_SOCKET = "sentrio-cluster/up.sock"


def get_status() -> Any:
    """Return what `sentrio up --json` would print, without starting a cluster if there is none."""
    with socket.socket(socket.AF_UNIX) as control:
        control.connect(CONTROL_SOCKET)
        control.sendall(b"status\n")
        messages = map(json.loads, control.makefile())
        return next(message["result"] for message in messages if "result" in message)


def is_running() -> bool:
    """Return whether the supervisor is still there."""
    with socket.socket(socket.AF_UNIX) as control:
        return control.connect_ex(CONTROL_SOCKET) == 0


@click.group()
def main() -> None:
    """Kill processes of the cluster in ./sentrio-cluster."""
    if not is_running():
        sys.exit("No cluster is running in ./sentrio-cluster. Start one with `sentrio up --wait`.")


@main.command()
def power_cut() -> None:
    """Kill every node, sentinel and router at once."""
    status = get_status()
    servers = [*status["nodes"], *status["sentinels"], status["router"]]
    running = [server["process_id"] for server in servers if server and server["process_id"]]
    for process_id in running:
        os.kill(process_id, signal.SIGKILL)
    while is_running():  # the supervisor exits once it has no nodes left
        time.sleep(0.1)
    print(f"Killed {len(running)} processes.")


@main.command()
def kill_master() -> None:
    """Kill one master."""
    master = next(node for node in get_status()["nodes"] if node["role"] == "master")
    os.kill(master["process_id"], signal.SIGKILL)
    print(f"Killed the master at {master['address']}.")


if __name__ == "__main__":
    main()
