"""Runs the commands of the production guide, section by section, while a client writes.

Each section is one function. After each that changes the deployment, a master is killed.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import Any, Final

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from sentrio.cluster.operator.deploy.plan import Host
from sentrio.testing import wait_until
from tests.conftest import require_program
from tests.production.machines import find_obstacle, write_script
from tests.production.site import (
    LIMIT_SECONDS,
    WRITE_INTERVAL_SECONDS,
    IoredisWriter,
    Site,
    Writer,
    open_site,
    read_writes,
)
from tests.production.wheels import write_wheels
from tests.support.samples.modules import EXAMPLES

pytestmark = [pytest.mark.exclusive, pytest.mark.timeout(3600)]

BULK_WRITES: Final = 10_000


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    for program in ("redis-cli", "npm"):
        require_program(program)
    if obstacle := find_obstacle():
        pytest.skip(obstacle)
    with open_site(tmp_path) as site:
        write_wheels(site.checkout / "wheels", 1)
        yield site


def test_the_production_guide(site: Site) -> None:
    site.follow("Deploy")
    site.check(shards=3)
    site.follow("Connect your applications")
    with Writer(site, "old") as writer:
        load_bulk(site, writer)
        for step in (
            *(move_in, add_a_password, retire_the_password, replace_a_lost_host),
            *(fail_to_upgrade, upgrade, load_a_module, roll_back),
        ):
            step(site, writer)
            kill_a_master(site, writer)
        site.follow("Spread the masters")
        site.check(shards=3)
        saved = list(writer.acknowledged)
        site.follow("Back up")
    backup = read_files(site.checkout / "backup")

    start_over(site, saved)
    with Writer(site, "new") as writer:
        writer.acknowledged += saved
        for step in (add_a_host, remove_a_host, change_the_plan, renew_the_certificates):
            step(site, writer)
            kill_a_master(site, writer)
    assert read_files(site.checkout / "backup") == backup
    assert site.sections == []


def test_a_running_host_is_replaced_and_a_dead_one_removed(site: Site) -> None:
    site.machines["10.0.0.4"].boot()
    site.run(
        "sentrio deploy 10.0.0.1 10.0.0.2 10.0.0.3 10.0.0.4 --memory 8gb --tls --yes "
        "--address 10.0.0.100 --install wheels; . sentrio-deployment/admin.env"
    )
    site.check(shards=4)
    with Writer(site, "key") as writer:
        load_bulk(site, writer)
        change_the_secret(site, writer)
        replace = "sentrio deploy --replace 10.0.0.1 10.0.0.5 --install wheels --yes"
        assert "10.0.0.5 cannot be reached" in site.run(replace, 3)
        site.machines["10.0.0.5"].boot()
        # The command dies of the closed pipe when it has moved the first copy.
        site.run(f"{replace} | sed '/becomes a replica/q'")
        assert "10.0.0.1:7000" in site.run("sentrio cluster nodes")
        site.run(replace)
        site.check(shards=4)
        assert_forgotten(site, "10.0.0.1")
        kill_a_master(site, writer)

        site.lose(site.machines["10.0.0.2"])
        writer.await_writes()
        plan = site.read_plan()
        assert "10.0.0.2 cannot be" in site.run("sentrio deploy --remove 10.0.0.3 --yes", 3)
        assert site.read_plan() == plan
        site.run("sentrio deploy --remove 10.0.0.2 --yes")
        site.check(shards=3)
        assert_forgotten(site, "10.0.0.2")
        kill_a_master(site, writer)


def test_a_plan_is_applied_or_refused(site: Site) -> None:
    deploy = "sentrio deploy --install wheels --yes"
    first = f"{deploy} --memory 4gb --tls --address 10.0.0.100 10.0.0.1 10.0.0.2"
    assert "10.0.0.33 cannot be reached" in site.run(f"{first} 10.0.0.33", 3)
    # This host passes the check and fails later, when the others already list its sentinel.
    site.machines["10.0.0.4"].boot()
    site.machines["10.0.0.4"].run("touch /opt/sentrio")
    assert "cannot be installed" in site.run(f"{first} 10.0.0.4", 1)
    site.run(f"{first} 10.0.0.3 --overwrite --archive /var/one; . sentrio-deployment/admin.env")
    site.check(shards=3)
    assert_forgotten(site, "10.0.0.4")
    assert "which the plan lacks" in site.run(f"{first} 10.0.0.4 --overwrite", 4)
    assert "removes no service" in site.run(f"{first} 10.0.0.3 --overwrite --shards 2", 4)

    with closing(site.connect("10.0.0.2")) as client:
        client.config_set("maxmemory", "500mb")
        for number in range(90):
            client.set(f"{{large}}{number}", os.urandom(1 << 20))  # incompressible
        plan = site.read_plan()
        assert "more than the plan's" in site.run(f"{deploy} --overwrite --memory 2070mb", 4)
        assert site.read_plan() == plan
        client.flushall()
    site.run(deploy)
    assert read_directive(site, "maxmemory") == {str(500 << 20)}

    with Writer(site, "key") as writer:
        zoned = "10.0.0.1=a 10.0.0.2=b 10.0.0.3=c --tls --replicas 2 --archive /var/two"
        site.run(f"sentrio deploy {zoned} --overwrite --memory 8gb")
        assert "10.0.0.3:7001 availability-zone: none -> c" in site.run(deploy)
        assert_limits(site)
        assert "--follow /var/two" in site.machines["10.0.0.1"].run("systemctl status 'sentrio-a*'")
        site.run(f"{deploy} --overwrite --memory 3gb")
        kill_a_master(site, writer)
        assert_limits(site)
        assert read_directive(site, "availability-zone") == {"a", "b", "c"}
        assert writer.errors == []

    def names_the_remedy() -> bool:
        output = site.run("sentrio status || true")
        assert "del-node" not in output
        return "sentrio deploy --replace 10.0.0.3 " in output

    site.lose(site.machines["10.0.0.3"])
    wait_until(names_the_remedy, "the remedy for a lost host", LIMIT_SECONDS)


def test_the_address_spreads_clients_over_hosts_and_workers(site: Site) -> None:
    site.follow("Deploy")
    site.check(shards=3)
    (holder,) = site.find_holders()
    other = next(machine for machine in site.list_planned() if machine is not holder)

    def find_routers() -> dict[str, redis.Redis]:
        with suppress(redis.ConnectionError):
            clients: list[Any] = [stack.enter_context(closing(site.connect())) for _ in range(6)]
            return {each.client_info()["laddr"].partition(":")[0]: each for each in clients}
        return {}

    with ExitStack() as stack:
        with Writer(site, "py", retries=True) as writer:
            other.run("echo router-workers 2 >>/etc/sentrio/router.conf")
            for machine in site.list_planned():
                writer.await_writes()
                assert machine.run("systemctl restart sentrio-router 2>&1") == ""
            assert holder.run("systemctl reload sentrio-balancer 2>&1") == ""
            writer.await_writes()
        assert writer.errors == []
        writer.verify()

        wait_until(lambda: len(find_routers()) == 3, "all routers", LIMIT_SECONDS)
        client: Any = find_routers()[other.host.ip]
        assert client.info("router")["router_workers"] == 2
        subscriber = stack.enter_context(client.pubsub())
        subscriber.subscribe("news")
        assert subscriber.get_message(timeout=LIMIT_SECONDS)
        site.lose(other)
        with pytest.raises(redis.ConnectionError):
            subscriber.get_message(timeout=LIMIT_SECONDS)

        holder.run("systemctl stop sentrio-address")
        wait_until(site.find_holders, "the address to move", LIMIT_SECONDS)
        wait_until(lambda: len(find_routers()) == 2, "the remaining routers", LIMIT_SECONDS)


def load_bulk(site: Site, writer: Writer) -> None:
    writes = [f"bulk:{number}" for number in range(BULK_WRITES)]
    with closing(site.connect()) as client:
        client.mset({f"{write}:{half}": 1 for write in writes for half in "ab"})
    writer.acknowledged += writes


def kill_a_master(site: Site, writer: Writer) -> None:
    """Assert that a master is replaced without an error, and that all writes so far are stored."""

    def list_masters() -> list[str]:
        nodes = json.loads(site.run("sentrio cluster check --json --no-stray-keys || true"))[
            "nodes"
        ]
        return [node["address"] for node in nodes if node["slots_count"]]

    writer.await_writes()
    errors = len(writer.errors)
    ip, port = list_masters()[0].split(":")
    unit = f"sentrio-node-{port}"
    site.run(f"ssh {ip} 'sudo systemctl kill -s KILL {unit} && sudo systemctl stop {unit}'")
    writer.await_writes()
    writer.verify()  # needs all shards, while the master is still down
    site.run(f"ssh {ip} sudo systemctl start {unit}; sentrio status --wait 120")
    assert writer.errors[errors:] == []


def assert_forgotten(site: Site, ip: str) -> None:
    """Assert that a host runs nothing, and that no other host's configuration mentions it."""
    assert site.machines[ip].run("pgrep -a 'sentrio|keepalived|haproxy|python'") == ""
    files = "/etc/sentrio /etc/systemd/system /var/lib/sentrio/*/nodes.conf"
    for machine in site.list_planned():
        assert machine.run(f"grep -rIwF {ip} {files}") == ""
        sentinel = machine.run("cat /var/lib/sentrio/sentinel/sentinel.conf")
        assert [
            line for line in sentinel.splitlines() if "known-" in line and f" {ip} " in line
        ] == []


def move_in(site: Site, writer: Writer) -> None:
    """Migrate from a Redis on the operator's machine, whose client writes until it is paused."""
    password = "the-password-of-redis"
    command = ["redis-server", "--save", "", "--bind", site.laptop.ip, "--requirepass", password]
    source = redis.Redis(site.laptop.ip, password=password, retry=Retry(NoBackoff(), 0))
    moved: list[str] = []

    def is_up() -> bool:
        with suppress(redis.ConnectionError):
            return bool(source.ping())
        return False

    def write() -> None:
        with site.laptop.inside(), suppress(redis.ConnectionError):
            # The script's effect on real clients: they never return to the source.
            while not has_switched.exists():
                key = f"moved:{len(moved)}"
                source.mset({f"{key}:a": 1, f"{key}:b": 1})
                if not has_switched.exists():
                    moved.append(key)
                time.sleep(WRITE_INTERVAL_SECONDS)

    has_switched = site.checkout / "switched"
    write_script(site.checkout / "move-clients.sh", f"touch {has_switched}")
    with (
        ThreadPoolExecutor() as pool,
        subprocess.Popen(site.laptop.wrap(command), cwd=site.checkout) as server,
    ):
        try:
            wait_until(is_up, "Redis to start")
            pool.submit(write)
            wait_until(lambda: moved, "a write to Redis")
            site.follow("Move in from Redis")
        finally:
            server.kill()
    writer.acknowledged += moved


def add_a_password(site: Site, _: Writer) -> None:
    site.first_password = site.read_plan()["password"]
    with closing(site.connect()) as old:
        site.run("sentrio cluster password add --yes\n. sentrio-deployment/admin.env")
        assert old.ping()  # its first connection
    with closing(site.connect()) as new:
        assert new.ping()


def retire_the_password(site: Site, writer: Writer) -> None:
    site.run("sentrio cluster password retire --yes")
    for port in (6379, 7000, 26379):
        client = site.connect("10.0.0.2", port)
        with closing(client), pytest.raises(redis.AuthenticationError):
            client.auth(site.first_password)
    assert writer.errors == []


def change_the_secret(site: Site, writer: Writer) -> None:
    old = site.read_plan()["cluster_secret"]
    for step in ("add", "retire"):
        site.run(f"sentrio cluster password {step} --secret --yes; . sentrio-deployment/admin.env")
    for port in (6379, 7000, 26379):
        with closing(site.connect("10.0.0.2", port)) as client:
            assert client.auth(site.read_plan()["cluster_secret"])
            with pytest.raises(redis.AuthenticationError):
                client.auth(old)
    assert writer.errors == []


def replace_a_lost_host(site: Site, writer: Writer) -> None:
    lost = site.machines["10.0.0.1"]
    for machine in site.list_planned()[1:]:
        machine.run("systemctl stop sentrio-address")
    wait_until(lambda: site.find_holders() == [lost], "the address to move", LIMIT_SECONDS)
    for machine in site.list_planned()[1:]:
        machine.run("systemctl start sentrio-address")
    writer.await_writes()
    site.lose(lost)
    writer.await_writes()
    writer.verify()
    site.run("sentrio status", 1)
    refusal = site.run("sentrio cluster failover --evacuate 10.0.0.2", 4)
    assert "no majority" in refusal
    errors = len(writer.errors)
    site.machines["10.0.0.4"].boot()
    site.follow("Replace a lost host")
    site.check(shards=3)
    assert_forgotten(site, "10.0.0.1")
    assert writer.errors[errors:] == []


def read_versions(site: Site) -> list[str]:
    listing = "basename /opt/sentrio/current/lib/*/*/sentrio-*.dist-info .dist-info"
    return [machine.run(listing).strip() for machine in site.list_planned()]


def read_run_ids(site: Site) -> set[str]:
    return {info["run_id"] for info in site.read_server_info("server")}


def fail_to_upgrade(site: Site, _: Writer) -> None:
    write_wheels(site.checkout / "broken-wheels", 9, has_broken_nodes=True)
    output = site.run("sentrio deploy --install broken-wheels --yes", 1)
    assert "the previous version runs again" in output, output
    assert read_versions(site) == ["sentrio-1"] * 3


def upgrade(site: Site, _: Writer) -> None:
    before = read_run_ids(site)
    write_wheels(site.checkout / "new-wheels", 2)
    with Writer(site, "py", retries=True) as redis_py, IoredisWriter(site, "js") as ioredis:
        site.follow("Upgrade")
        site.check(shards=3)
    for client in (redis_py, ioredis):
        assert client.errors == []
        client.verify()
    assert before.isdisjoint(read_run_ids(site))
    assert read_versions(site) == ["sentrio-2"] * 3


def load_a_module(site: Site, _: Writer) -> None:
    shutil.copytree(EXAMPLES, site.checkout / "examples/modules")
    site.follow("Load modules")
    site.check(shards=3)
    with closing(site.connect()) as client:
        assert client.eval("return #redis.call('TALLY.TOP', KEYS[1])", 1, "missing") == 0
        client.config_rewrite()


def roll_back(site: Site, _: Writer) -> None:
    before = read_run_ids(site)
    site.follow("Roll back")
    assert len(read_run_ids(site) - before) == 3
    assert "none on 10.0.0.2:" in site.run("sentrio cluster check")
    site.run("sentrio deploy --install new-wheels --yes")


def start_over(site: Site, saved: list[str]) -> None:
    for machine in site.list_planned():
        machine.destroy()
    for machine in site.list_planned():
        machine.boot()
    site.follow("Start over from a backup")
    site.check(shards=4)
    assert set(read_writes(site, saved)) == {(b"1", b"1")}
    with closing(site.connect()) as client:
        halves = Counter(key[:-2] for key in client.scan_iter("old:*", count=1000))
    assert set(halves.values()) == {2}, "the backup has torn a transaction"


def add_a_host(site: Site, writer: Writer) -> None:
    site.machines["10.0.0.5"].boot()
    site.follow("Add a host")
    site.check(shards=5)
    assert writer.errors == []


def remove_a_host(site: Site, _: Writer) -> None:
    site.follow("Remove a host")
    site.check(shards=4)
    assert_forgotten(site, "10.0.0.4")


def read_directive(site: Site, name: str) -> set[str]:
    """Return the values that a directive has on the nodes."""
    values = set()
    for host in site.read_plan()["hosts"]:
        for port in range(7000, 7000 + host["nodes"]):
            with closing(site.connect(host["ip"], port)) as client:
                found: Any = client.config_get(name)
                values.add(found[name])
    return values


def assert_limits(site: Site) -> None:
    """Assert that the nodes and their units have the plan's limits."""
    assert read_directive(site, "maxmemory") == {str(site.read_plan()["maxmemory"])}
    for host in site.read_plan()["hosts"]:
        limit = site.machines[host["ip"]].run("systemctl show -P MemoryMax sentrio-node-7000")
        assert int(limit) == Host(**host).node_memory


def change_the_plan(site: Site, _: Writer) -> None:
    runs = read_run_ids(site)
    site.follow("Change the plan")
    assert_limits(site)
    assert read_run_ids(site) == runs


def renew_the_certificates(site: Site, writer: Writer) -> None:
    def read_serials() -> set[Any]:
        return {info["tls_server_cert_serial"] for info in site.read_server_info("tls")}

    serials, runs, errors = read_serials(), read_run_ids(site), len(writer.errors)
    site.follow("Renew the certificates")

    wait_until(lambda: serials.isdisjoint(read_serials()), "new certificates", LIMIT_SECONDS)
    assert read_run_ids(site) == runs
    assert writer.errors[errors:] == []


def read_files(folder: Path) -> dict[Path, tuple[bytes, int]]:
    return {path: (path.read_bytes(), path.stat().st_mtime_ns) for path in folder.iterdir()}
