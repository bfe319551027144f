"""The shell script `install` in a host's folder, which puts the files in place and starts them."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from string import Template
from typing import Final

from sentrio.cluster.operator.deploy.compose import OWNER
from sentrio.cluster.operator.deploy.plan import MIB, DeploymentPlan, Host
from sentrio.cluster.operator.deploy.services import (
    ARCHIVER_ENVIRONMENT,
    CONFIG_FOLDER,
    DATA_FOLDER,
    FORM_ENVIRONMENT,
    TLS_FOLDER,
    Service,
)
from sentrio.cluster.operator.deploy.systemd import RELEASES, TARGET, name_unit

VISIBLE_MEMORY: Final = 0.9
"""MemTotal shows at least this fraction of the memory. The kernel reserves the rest."""


class Script(Template):
    """A template whose placeholders begin with `@`, since the shell has a use for `$`."""

    delimiter = "@"


BEGINNING: Final = r"""#!/bin/sh
# Installs and starts Sentrio on @name. Run it there, as root:
#
#   ./install SOURCE   Install or upgrade the program from @sources, and restart the servers.
#   ./install          Renew certificates, replace missing files, and start what is not running.
#
# Data and config files that exist are never replaced, since the servers maintain them.
set -eu
umask 022

fail() {
    echo "install: $*" >&2
    exit 1
}

# Copy a file so that it is never seen incomplete: put OWNER MODE FROM TO
put() {
    install -o "$1" -g "$owner" -m "$2" "$3" "$4.new"
    mv -f "$4.new" "$4"
}

[ "$(id -u)" = 0 ] || fail "This needs root. Run it with sudo."
[ $# -le 1 ] || fail "Usage: ./install [SOURCE]"
source=
[ $# = 0 ] || source=$(realpath -e "$1") || fail "Copy @sources of Sentrio to this host first."
cd "$(dirname "$0")"

ip -o address | grep -qF " @ip/" ||
    fail "This folder is for @ip, which is not an address of this host."
memory=$(awk '$1 == "MemTotal:" { print int($2 / 1024) }' /proc/meminfo)
[ "$memory" -ge @min_memory ] ||
    fail "The limits are for @memory MB of memory, but this host has $memory." \
        "Run sentrio deploy again with --overwrite and a lower --memory."
"""
CHECK_MAXMEMORY: Final = r"""
# The limits of the processes are replaced, but the config files are not.
for path in @configs; do
    [ -e "$path" ] || continue
    size=$(awk '$1 == "maxmemory" { size = toupper($2) } END { print size ? size : 0 }' "$path")
    [ "$(numfmt --from=iec "${size%B}")" -lt @node_memory ] ||
        fail "The maxmemory in $path exceeds the node's new memory limit. Nothing was changed." \
            "First run CONFIG SET maxmemory @maxmemory and CONFIG REWRITE on all nodes."
done
"""
SYSTEMD_PROGRAM: Final = r"""
# Each installation has a folder of its own, so that running servers never see their code change.
if [ -n "$source" ]; then
    release=@releases/$(date -u +%Y%m%d-%H%M%S)
    echo "Installing $source into $release"
    # A checkout has the versions of the dependencies with which it was tested.
    if [ -f "$source/constraints.txt" ]; then
        install -D -m 644 "$source/constraints.txt" "$release/constraints.txt"
        export PIP_CONSTRAINT="$release/constraints.txt"
        export PIP_BUILD_CONSTRAINT="$PIP_CONSTRAINT"
    fi
    if ! { python3 -m venv "$release" && "$release/bin/pip" install -q "${source}[search]"; }; then
        rm -rf "$release"
        fail "Nothing was changed. The installation needs Python 3.11 or later with venv."
    fi
    "$release/bin/sentrio" --version
    ln -sfn "$release" @releases/current
    ln -sf @releases/current/bin/sentrio /usr/local/bin/sentrio
fi
[ -x @releases/current/bin/sentrio ] ||
    fail "Sentrio is not installed yet. Name @sources: ./install SOURCE"
owner=sentrio
id sentrio >/dev/null 2>&1 ||
    useradd --system --user-group --home-dir @data --shell /bin/false sentrio
"""
COMPOSE_PROGRAM: Final = r"""
[ -z "$source" ] || docker build --file "$source/deploy/Dockerfile" --tag @image "$source"
owner=@owner
"""
FILES: Final = r"""
install -d -m 755 @config @data
for name in @names; do
    install -d -o "$owner" -g "$owner" -m 750 "@data/$name"
done
for path in @configs; do
    [ -e "$path" ] || put "$owner" 600 "$(basename "$path")" "$path"
done
[ -e @form_environment ] || put root 600 form.env @form_environment

# Without this, the kernel may refuse the fork for a snapshot.
install -d /etc/sysctl.d
echo 'vm.overcommit_memory = 1' >/etc/sysctl.d/60-sentrio.conf
sysctl -q -p /etc/sysctl.d/60-sentrio.conf || echo "install: Set vm.overcommit_memory by hand." >&2
"""
ARCHIVER: Final = r"""
[ -e @archiver_environment ] || put root 600 archiver.env @archiver_environment
"""
ARCHIVE_FOLDER: Final = r"""[ -d @archive ] || install -d -o "$owner" -g "$owner" -m 700 @archive
"""
CERTIFICATES: Final = r"""
install -d -g "$owner" -m 750 @tls
for name in ca.crt tls.key tls.crt; do
    put root 640 "tls/$name" "@tls/$name"
done
"""
SYSTEMD_START: Final = r"""
install -m 644 systemd/* /etc/systemd/system/
systemctl daemon-reload
systemctl enable --quiet @target
[ -z "$source" ] || systemctl stop @units
systemctl start @target @units
echo "Sentrio is running on @name. Its logs: journalctl -u 'sentrio-*'"
"""
COMPOSE_START: Final = r"""
put root 644 compose.yml @config/compose.yml
docker compose --file @config/compose.yml up --detach
echo "Sentrio is running on @name. Its logs: docker compose -p sentrio logs"
"""


def format_installer(plan: DeploymentPlan, host: Host, services: Sequence[Service]) -> str:
    """Return the script."""
    parts = [
        BEGINNING,
        CHECK_MAXMEMORY if host.nodes else "",
        COMPOSE_PROGRAM if plan.image else SYSTEMD_PROGRAM,
        FILES,
        ARCHIVER if any(service.kind == "archiver" for service in services) else "",
        ARCHIVE_FOLDER if any(service.archive for service in services) else "",
        CERTIFICATES if plan.tls else "",
        COMPOSE_START if plan.image else SYSTEMD_START,
    ]
    return Script("".join(parts)).substitute(
        name=host.name,
        ip=host.ip,
        memory=host.memory // MIB,
        min_memory=int(host.memory * VISIBLE_MEMORY) // MIB,
        node_memory=host.node_memory if host.nodes else 0,
        maxmemory=f"{plan.maxmemory // MIB}mb",
        sources="a checkout" if plan.image else "a checkout or a wheel",
        releases=RELEASES,
        image=shlex.quote(plan.image),
        owner=OWNER,
        config=CONFIG_FOLDER,
        data=DATA_FOLDER,
        tls=TLS_FOLDER,
        form_environment=FORM_ENVIRONMENT,
        archiver_environment=ARCHIVER_ENVIRONMENT,
        archive=plan.archive,
        names=" ".join(service.name for service in services),
        configs=" ".join(service.config_path for service in services if service.config),
        target=TARGET,
        units=" ".join(map(name_unit, services)),
    )
