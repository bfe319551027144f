"""Every command line of the README, of the pages in docs/ and of the help pages runs as written."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final

import pytest

from sentrio.testing import scale_timeout
from tests.conftest import require_program
from tests.support.checkout.pages import (
    KUBERNETES_GUIDE,
    LIMIT,
    PAGES,
    PRELUDE,
    PRODUCTION_GUIDE,
    CommandLine,
    change,
    find_obstacle,
    list_command_lines,
    list_examples,
    run_in_sandbox,
)

pytestmark = pytest.mark.early

# `create` makes the cluster that the other examples of `sentrio cluster` use.
EXAMPLES: Final = sorted(list_examples(), key=lambda line: line.page == "sentrio cluster --help")
# The guides to production and to Kubernetes have tests of their own.
SANDBOXED: Final = [page for page in PAGES if page not in (PRODUCTION_GUIDE, KUBERNETES_GUIDE)]
LINES: Final = [*(line for page in SANDBOXED for line in list_command_lines(page)), *EXAMPLES]

TUTORIALS: Final = [page.stem for page in PAGES if page.parent.name == "tutorial"]
TOOL_PAGES: Final = [
    *dict.fromkeys(each.page for each in EXAMPLES if each.page.startswith("sentrio cluster "))
]
# Pages that share a sandbox, in this order. Each other page has its own.
TOGETHER: Final = (
    (
        *("README.md", "docs/README.md", "docs/reference/tools.md", "sentrio --help"),
        *("sentrio chaos --help", "docs/reference/chaos.md"),
    ),
    ("sentrio node --help", "sentrio sentinel --help"),
    tuple(page for page in TOOL_PAGES if not re.search("password|users", page)),
    tuple(page for page in TOOL_PAGES if "password" in page),
)

# What the text above the first command of a section assumes (sandbox.sh has the functions).
STAGES: Final = {
    "sentrio cli": "sentrio up --wait",
    "Faults": "end_servers",
    # The tutorial restarts and resizes one cluster, which the function would replace each time.
    "Open the shop": "unset -f sentrio",
    "Start with a new cluster": "unset -f sentrio",
    "One sentinel is not enough": """
        wait_for eval "redis-cli -p 27001 SENTINEL CKQUORUM sentrio | grep 'NOQUORUM 1'" """,
    "Shell completion": "mkdir -p ~/.config/fish",
    "sentrio migrate": """
        start_redis 127.0.0.1 6379
        redis-cli SET greeting hello
        PROGRAM="sentrio node" start_cluster 1 127.0.0.1:7001""",
    "Check what can be carried over": """
        name_hosts 10.3.0.1 old-redis
        name_hosts 10.3.0.2 new-sentrio
        start_redis 10.3.0.1 6379 --requirepass old-secret
        redis-cli -h old-redis -a old-secret SET greeting hello
        PROGRAM="sentrio node" start_redis 10.3.0.2 6379 --requirepass new-password \\
            --cluster-secret the-new-cluster-secret
        printf '#!/bin/sh\\n' >move-clients.sh
        chmod +x move-clients.sh""",
    "A single server, or a master with replicas": """
        redis-cli -h new-sentrio -a new-password GET greeting | grep hello || return
        end_servers
        unset SENTRIO_SECRET
        # Each of the two machines reaches the other one from its own address.
        ip route add local 10.0.0.1 dev lo src 10.0.0.2
        ip route add local 10.0.0.2 dev lo src 10.0.0.1
        export REDISCLI_AUTH=secret
        start_redis 10.0.0.1 6379 --requirepass secret --masterauth secret""",
    "A master that sentinels monitor": """
        wait_for redis-cli -e -h 10.0.0.2 -p 6380 FAILOVER TO 10.0.0.1 6379
        wait_for eval "redis-cli -p 6380 INFO replication | grep master_link_status:up"
        printf '%s\\n' 'sentinel monitor shop 10.0.0.1 6379 1' 'sentinel auth-pass shop secret' \\
            >sentinel.conf
        redis-sentinel sentinel.conf --daemonize yes
        wait_for eval "redis-cli -p 26379 SENTINEL REPLICAS shop | grep 6380" """,
    "A cluster": """
        end_servers
        unset REDISCLI_AUTH
        start_cluster 3 10.0.0.{1,2,3}:6379
        start_redis 10.0.1.1 6379 --cluster-enabled yes""",
    "Sentinel": "start_redis 10.0.0.1 6379",
    "Take a backup": """
        name_hosts 127.0.0.1 node-1
        start_cluster 2 127.0.0.1:700{1,2}
        redis-cli -c -p 7001 SET greeting hello
        redis-cli -p 7001 FUNCTION LOAD \\
            $'#!lua name=shop\\nredis.register_function("greet", function() return "hi" end)'""",
    "Restore a backup": """
        name_hosts 10.2.0.1 new-node
        start_cluster 1 10.2.0.1:7001""",
    "Restore RDB files": """
        redis-cli -h new-node -p 7001 GET greeting | grep hello || return
        redis-cli -h new-node -p 7001 FCALL greet 0 | grep hi""",
    "Archive continuously": """
        end_servers
        rm -rf ~/127.0.0.1:700{1,2}
        start_managed_cluster 127.0.0.1:700{1,2,3}""",
    # On a busy machine, the archive may need longer than the reader has waited.
    "Make the mistake": """
        wait_for eval 'before=$(date +%s)
            sentrio cluster restore --verify archive --to $before | grep "Keys: 3,"'""",
    "Restore a point in time": "PROGRAM='sentrio node' start_cluster 1 10.2.0.1:7001",
    "Add a shard": """
        start_cluster 3 10.0.{0,1}.{1,2,3}:6379
        start_redis 10.0.0.7 6379 --cluster-enabled yes
        start_redis 10.0.1.7 6379 --cluster-enabled yes""",
    "Relieve a full shard": "redis-cli -h 10.0.0.1 CLUSTER INFO | grep cluster_known_nodes:6",
    "sentrio node": """
        mkdir -p /etc/sentrio
        echo 'port 6379' | tee /etc/sentrio.conf >/etc/sentrio/6379.conf
        echo 'sentinel monitor shop 127.0.0.1 8888 1' >/etc/sentinel.conf
        start_redis 127.0.0.1 8888""",
    "Change the password": "sentrio up --wait --shards 1 --console no --password the-first-one",
    "Collect metrics": "sentrio up --wait --metrics-port 9121",
    "sentrio monitoring": """
        sentrio up --wait --shards 1 --metrics-port 9121
        PROGRAM="sentrio node" start_redis 10.0.0.1 7001 --metrics-port 9100 \\
            --metrics-bind 10.0.0.1""",
    "Router": "start_managed_cluster 10.0.0.{1,2,3}:7000",
    "sentrio router": """
        start_cluster 3 10.0.0.{1,2,3}:7000
        echo 'cluster 10.0.0.1:7000' >/etc/router.conf""",
    "sentrio top": """
        start_cluster 1 127.0.0.1:7001
        start_redis 10.0.0.1 6379
        printf '%s\\n' 'protected-mode no' 'sentinel monitor shop 10.0.0.1 6379 1' >sentinel.conf
        redis-sentinel sentinel.conf --daemonize yes
        wait_for redis-cli -h 10.0.0.1 -p 26379 PING""",
    "sentrio console": """
        start_cluster 1 127.0.0.1:7001
        start_redis 10.0.0.1 6379
        printf '%s\\n' 'protected-mode no' 'sentinel monitor shop 10.0.0.1 6379 1' >sentinel.conf
        redis-sentinel sentinel.conf --daemonize yes
        wait_for redis-cli -h 10.0.0.1 -p 26379 PING""",
    "sentrio status": "start_cluster 1 127.0.0.1:7001",
    "sentrio restart": "sentrio up --wait --shards 1 --console no",
    "sentrio down": """
        sentrio up --wait
        command sentrio up --wait --port auto --dir srv/test""",
    "Why is it slow?": "start_cluster 1 127.0.0.1:7001",
    "sentrio cluster create": """
        for port in 700{1,2,3,4,5,6,7,8,9}; do
            PROGRAM="sentrio node" start_redis 127.0.0.1 $port --cluster-enabled yes \\
                --appendonly yes --sync-sentinels 127.0.0.1:27001
        done
        for host in 10.0.0.{1,2,3}; do
            PROGRAM="sentrio node" start_redis $host 7000 --cluster-enabled yes
        done
        printf '%s\\n' 'port 27001' 'sentinel monitor-cluster shop 127.0.0.1 7001 1' >sentinel.conf
        sentrio sentinel sentinel.conf""",
    "sentrio cluster users": """
        echo 'user shop on >the-shops-password ~* +@read' >users.acl
        sentrio up --wait --shards 1 --console no --aclfile users.acl
        sed -i s/@read/@all/ users.acl""",
    "sentrio cluster password add": """
        export SENTRIO_NEW_PASSWORD=the-second-password
        sentrio up --wait --shards 1 --console no --password the-first-password""",
    "sentrio cluster check": """
        wait_for eval "redis-cli -p 27001 SENTINEL MASTERS | grep -c shop/ | grep 3" """,
}

# Parts of commands that cannot run here as written: what runs instead, and why.
CHANGES: Final = {
    "--seed 7 --kinds": ("--dry-run --seed 7 --kinds", "It takes a minute."),
    "--seconds 1800": ("--seconds 5", "It takes half an hour."),
    "kill,stop --seconds": ("kill,stop --dry-run --seconds", "It takes five minutes."),
    "cluster recover 7001": ("cluster recover --help 7001", "It needs sentinels that are lost."),
    "--compose": ("--help --compose", "It needs a Docker engine."),
    "/backup/": ("backup/", "The sandbox has no root folder of its own."),
    "s3://backups/shop": ("archive", "It needs an object store. test_archive_store.py has one."),
    "'2030-01-31 12:00:00'": ("latest", "The archive has only just begun."),
    "/srv/test": ("srv/test", "The sandbox has no root folder of its own."),
    "docker compose": ("docker-compose", "Both spellings have the same stand-in."),
    "kill-masters": ("kill-masters --help", "test_compose.py runs it on a container engine."),
    "check-cluster": ("check-cluster --help", "It needs a Docker engine."),
}

# Programs that sandbox.sh replaces by functions, and why.
STAND_INS: Final = {
    "docker-compose": "It takes minutes. test_compose.py runs it on a container engine.",
    "pytest": ".ci/run runs it.",
}


def list_groups() -> list[tuple[str, ...]]:
    """Return the pages with commands, in groups that share a sandbox."""
    pages = dict.fromkeys(line.page for line in LINES)
    shared = {page for group in TOGETHER for page in group}
    return [*TOGETHER, *((page,) for page in pages if page not in shared)]


@pytest.fixture(scope="module", autouse=True)
def _sandbox() -> None:
    require_program("redis-server")
    require_program("nc")
    if obstacle := find_obstacle():
        pytest.skip(obstacle)


@pytest.mark.timeout(scale_timeout(LIMIT + 30))
@pytest.mark.long_except("README", *TUTORIALS, "install", "modules", "sentinel", "testing")
@pytest.mark.parametrize("pages", list_groups(), ids=lambda pages: Path(pages[0]).stem)
def test_command_lines(pages: tuple[str, ...], tmp_path: Path) -> None:
    steps: list[CommandLine | str] = []
    heading = ""
    for line in sorted(
        (line for line in LINES if line.page in pages), key=lambda line: pages.index(line.page)
    ):
        if line.heading != heading and line.heading in STAGES:
            steps.append(STAGES[line.heading])
        heading = line.heading
        for old, (new, _) in CHANGES.items():
            if old in line.text:
                line = change(line, old, new)
        steps.append(line)
    problems = run_in_sandbox(steps, tmp_path)
    assert not problems, "\n\n".join(problems)


def test_no_exception_entry_is_obsolete() -> None:
    """No page needs an entry that is about a command or a section that it no longer has."""
    text = "\n".join(line.text for line in LINES)
    assert [old for old in CHANGES if old not in text] == []
    text = text.replace("docker compose", "docker-compose")
    assert [name for name in STAND_INS if not re.search(rf"\b{name}\b", text)] == []
    assert STAGES.keys() - {line.heading for line in LINES} == set()
    functions = re.findall(
        r"(?m)^([\w-]+)\(\) \{", PRELUDE.read_text().partition("# Stand-ins.")[2]
    )
    assert sorted(functions) == sorted(STAND_INS)
