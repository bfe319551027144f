"""The shell script `install` in a host's folder, which installs the files and starts the servers.

The script also upgrades the host: it fails the masters over to other hosts, restarts the servers,
and waits until the cluster is healthy. If the cluster does not become healthy, the script rolls
back to the previous release.
"""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from string import Template
from typing import Final

from sentrio.cluster.operator.deploy.address import ADDRESS_UNIT
from sentrio.cluster.operator.deploy.compose import OWNER
from sentrio.cluster.operator.deploy.plan import MIB, DeploymentPlan, Host
from sentrio.cluster.operator.deploy.services import (
    ARCHIVER_ENVIRONMENT,
    CONFIG_FOLDER,
    DATA_FOLDER,
    FOLLOW_LINE,
    FORM_ENVIRONMENT,
    RELEASES,
    TLS_FOLDER,
    Service,
    list_tls_options,
)
from sentrio.cluster.operator.deploy.systemd import TARGET, name_unit

HEALTH_TIMEOUT_SECONDS: Final = 600
ROUTER_TIMEOUT_SECONDS: Final = 60
"""How long the installer waits for a new router process to take over. This exceeds the old router's
own timeout for the handover.
"""
VISIBLE_MEMORY: Final = 0.9
"""MemTotal in /proc/meminfo shows at least this fraction of a host's memory. The kernel reserves
the rest.
"""


class ShellTemplate(Template):
    """A template whose placeholders begin with `@`, because the shell itself uses `$`."""

    delimiter = "@"


BEGINNING: Final = r"""#!/bin/sh
# Installs and starts Sentrio on @name. Run it there, as root:
#
#   ./install SOURCE      Install the program from @sources, or upgrade it.
#   ./install --rollback  Go back to the version before the last upgrade.
#   ./install             Renew certificates and addresses, and start what is not running.
#
#   --wait SECONDS        How long the cluster may take to become healthy in an upgrade (@wait).
#   --prepare             Only start the servers: upgrade nothing, and do not join the cluster.
#
# Data is never replaced, and in config files only addresses are, since the servers maintain them.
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

# Copy one line to an installed file, and fail if the file already has it: adopt PREFIX FROM TO
# The file is written in place, since a container may have mounted it.
adopt() {
    line=$(grep "^$1" "$2")
    grep -qxF "$line" "$3" && return 1
    text=$(awk -v prefix="$1" -v line="$line" '{ print index($0, prefix) == 1 ? line : $0 }' "$3")
    printf '%s\n' "$text" >"$3"
}

[ "$(id -u)" = 0 ] || fail "This needs root. Run it with sudo."
source= mode= wait=@wait
while [ $# -gt 0 ]; do
    case $1 in
        --rollback | --prepare) mode=${1#--} ;;
        --wait) wait=${2:?needs a number of seconds} && shift ;;
        -*) fail "Usage: ./install [--wait SECONDS] [--prepare] [SOURCE | --rollback]" ;;
        *) source=$(realpath -e "$1") || fail "Copy @sources to this host first." ;;
    esac
    shift
done
[ "$mode" != rollback ] || [ -z "$source" ] || fail "--rollback takes no SOURCE."
cd "$(dirname "$0")"

# An installation goes on after its ssh has been interrupted, and so may overlap with the next one.
exec 9>/run/sentrio-install.lock
flock --nonblock 9 || { echo "Waiting for another installation on @name to end" && flock 9; }

ip -o address | grep -qF " @ip/" ||
    fail "This folder is for @ip, which is not an address of this host."
memory=$(awk '$1 == "MemTotal:" { print int($2 / 1024) }' /proc/meminfo)
[ "$memory" -ge @min_memory ] ||
    fail "The limits are for @memory MB of memory, but this host has $memory." \
        "Run sentrio deploy again with --overwrite and a lower --memory."
"""
CHECK_KEEPALIVED: Final = r"""[ -x /usr/sbin/keepalived ] && [ -x /usr/bin/curl ] ||
    fail "The address @address needs keepalived and curl: apt install keepalived curl"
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
# SYSTEMD_FUNCTIONS and COMPOSE_FUNCTIONS define the same shell functions, so the rest of the script
# works with either.
SYSTEMD_FUNCTIONS: Final = r"""
# Install $source as a release: build RELEASE
build() {
    python3 -m venv "$1" || return
    # A checkout has the versions of the dependencies with which it was tested.
    if [ -f "$source/constraints.txt" ]; then
        cp "$source/constraints.txt" "$1"
        export PIP_CONSTRAINT="$1/constraints.txt" PIP_BUILD_CONSTRAINT="$1/constraints.txt"
    fi
    if [ -d "$source" ] && [ ! -f "$source/pyproject.toml" ]; then
        "$1/bin/pip" install -q --no-index --find-links "$source" 'sentrio[search]'
    else
        "$1/bin/pip" install -q "${source}[search]"
    fi && "$1/bin/sentrio" --version
}

# Run a command of a release against the cluster: operate RELEASE WORD...
operate() (
    program=$1/bin/sentrio && shift
    set -a && . @form_environment
    SENTRIO_URL="@nodes" exec "$program" "$@@" @tls_options
)

activate() {
    ln -sf @releases/current/bin/sentrio /usr/local/bin/sentrio
}

start() {
    install -m 644 systemd/* /etc/systemd/system/
    systemctl daemon-reload
    systemctl enable --quiet @target
    if [ "$mode" = prepare ]; then
        systemctl start @server_units
    else
        systemctl start @target @units
    fi
}

is_running() {
    for unit in @server_units; do
        systemctl is-active --quiet "$unit" || return
    done
}

restart() {
    timeout "$wait" systemctl restart @restarted_units && restart_router
}

# The router hands its sockets to a successor, so it refuses no connection. If the successor fails,
# the main process stays the same.
restart_router() {
    old=$(systemctl show --value --property MainPID sentrio-router)
    systemctl reload-or-restart sentrio-router || return
    for _ in $(seq @router_wait); do
        [ "$(systemctl show --value --property MainPID sentrio-router)" = "$old" ] || return 0
        sleep 1
    done
    return 1
}

logs="journalctl -u 'sentrio-*'"
[ -n "$source" ] || [ -x @releases/current/bin/sentrio ] ||
    fail "Sentrio is not installed yet. Name @sources: ./install SOURCE"
owner=sentrio
id sentrio >/dev/null 2>&1 ||
    useradd --system --user-group --home-dir @data --shell /bin/false sentrio
"""
COMPOSE_FUNCTIONS: Final = r"""
compose() {
    docker compose --file @config/compose.yml "$@@"
}

# Build $source as a release, whose program is an image and not in its folder: build RELEASE
build() {
    wheels=
    ! ls "$source"/dist/*.whl >/dev/null 2>&1 || wheels=dist
    docker build --file "$source/deploy/Dockerfile" --build-arg "WHEELS=$wheels" \
        --tag "sentrio-release:${1##*/}" "$source" && install -d "$1"
}

# Run a command of a release against the cluster: operate RELEASE WORD...
operate() {
    image=sentrio-release:${1##*/} && shift
    docker run --rm --network host --env-file @form_environment --env SENTRIO_URL="@nodes" \
        --volume @config:@config:ro --volume @data/router:@data/router:ro \
        "$image" sentrio "$@@" @tls_options
}

activate() {
    docker tag "sentrio-release:${1##*/}" @image
}

# Before an upgrade, no container is replaced, since the host still has its masters.
start() {
    put root 644 compose.yml @config/compose.yml
    if [ "$mode" = prepare ]; then
        compose up --detach --no-recreate @server_names
    elif [ "${1-}" = before_upgrade ]; then
        compose up --detach --no-recreate
    else
        compose up --detach
    fi
}

is_running() {
    for name in @server_names; do
        [ -n "$(compose ps --quiet --status running "$name")" ] || return
    done
}

# A container cannot hand over its sockets, so the address moves to another host first. Two releases
# that differ only in their modules have the same image, for which Compose would replace nothing.
restart() {
    systemctl stop @address_unit 2>/dev/null || true
    compose up --detach --force-recreate
}

restart_router() {
    compose restart router
}

logs="docker compose -p sentrio logs"
owner=@owner
"""
BUILD: Final = r"""
# Make the modules a part of a release: add_modules RELEASE
add_modules() {
    [ -d modules ] || return 0
    cp -R modules "$1" && chmod -R a+rX "$1/modules" &&
        ls modules | sed 's|^|loadmodule @releases/current/modules/|' >"$1/modules.conf"
}

# Let the servers run a release from their next start on: choose RELEASE
choose() {
    # CONFIG REWRITE has listed the modules of the former release, which the new one may lack.
    for path in @configs; do
        [ ! -e "$path" ] || sed -i '\|^loadmodule "*@releases/current/|d' "$path"
    done
    activate "$1"
    ln -sfn "$1" @releases/current
}

# Each release has a folder of its own, so that running servers never see their code change. It is
# named after its source and modules, so that installing the same ones again restarts nothing.
current=$(readlink @releases/current || true)
release=$current
if [ "$mode" = rollback ]; then
    release=$(readlink @releases/previous) || fail "This host has not been upgraded yet."
elif [ -n "$source" ]; then
    digest=$(find "$source" -name .git -prune -o -type f -exec sha256sum {} + | cut -c 1-64 | sort)
    [ ! -d modules ] || digest=$digest$(find modules -type f -exec sha256sum {} + | sort)
    release=@releases/$(echo "$digest" | sha256sum | cut -c 1-12)
    if [ ! -e "$release/complete" ]; then
        echo "Installing $source into $release"
        if ! { build "$release" && add_modules "$release"; }; then
            rm -rf "$release"
            fail "$source cannot be installed. Nothing was changed."
        fi
        touch "$release/complete"
    fi
    [ -n "$current" ] || { choose "$release" && current=$release; }
fi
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
grep -qxF @follow_line @form_environment || echo @follow_line >>@form_environment
adopt 'cluster ' router.conf @config/router.conf || true
# The file `rebind` makes the next run restart the router if this one is interrupted.
grep -qxF "$(grep '^bind ' router.conf)" @config/router.conf || touch @config/rebind
adopt 'bind ' router.conf @config/router.conf || true

# Without this, the kernel may refuse the fork for a snapshot.
install -d /etc/sysctl.d
echo 'vm.overcommit_memory = 1' >/etc/sysctl.d/60-sentrio.conf
sysctl -q -p /etc/sysctl.d/60-sentrio.conf || echo "install: Set vm.overcommit_memory by hand." >&2
"""
ARCHIVER: Final = r"""
[ -e @archiver_environment ] || put root 600 archiver.env @archiver_environment
grep -qxF @follow_line @archiver_environment || echo @follow_line >>@archiver_environment
adopt SENTRIO_URL= archiver.env @archiver_environment || true
"""
ARCHIVE_FOLDER: Final = r"""[ -d @archive ] || install -d -o "$owner" -g "$owner" -m 700 @archive
"""
CERTIFICATES: Final = r"""
install -d -g "$owner" -m 750 @tls
for name in ca.crt tls.key tls.crt; do
    put root 640 "tls/$name" "@tls/$name"
done
"""
ADDRESS_FILES: Final = r"""
# The router listens at the address before its host holds it.
echo 'net.@family.ip_nonlocal_bind = 1' >/etc/sysctl.d/60-sentrio-address.conf
sysctl -q -p /etc/sysctl.d/60-sentrio-address.conf
interface=$(ip -o address | awk 'index($0, " @ip/") { print $2; exit }')
sed "s/INTERFACE/$interface/" keepalived.conf >keepalived.conf.local
install -m 644 systemd/@address_unit /etc/systemd/system/
systemctl daemon-reload
if ! cmp -s keepalived.conf.local @config/keepalived.conf; then
    put root 644 keepalived.conf.local @config/keepalived.conf
    ! systemctl is-active --quiet @address_unit || systemctl reload @address_unit
fi
"""
START: Final = r"""
if [ -e @config/rebind ]; then
    restart_router || fail "The router cannot listen at its new address. See: $logs"
    rm @config/rebind
fi
if [ "$mode" = prepare ]; then
    start
    exit
fi

# The file `unfinished` makes the next run continue one that was interrupted. A rollback must not
# depend on the release that it leaves, which may not even start.
unfinished=@releases/unfinished

# Fail if the cluster needs this host. A host whose servers are down has to restart in any case.
hand_over() {
    operate "$1" cluster failover --evacuate @ip --yes || ! is_running ||
        fail "The cluster cannot do without this host now. Once it can, install again."
}

if [ "$release" != "$current" ]; then
    if [ "$mode" != rollback ] && [ ! -e $unfinished ]; then
        start before_upgrade
        operate "$release" status --wait "$wait" >/dev/null ||
            fail "The cluster is not healthy: see sentrio status. This host was not upgraded."
        ln -sfn "$current" @releases/previous
    fi
    operate "$release" cluster failover --evacuate @ip --yes ||
        fail "The cluster cannot do without this host now. Its version has not changed."
    touch $unfinished
    choose "$release"
elif [ -e $unfinished ]; then
    hand_over "$release"
fi
if [ -e $unfinished ]; then
    echo "Restarting the servers with $release"
    previous=$(readlink @releases/previous)
    if ! { restart && operate "$release" status --wait "$wait"; }; then
        [ "$release" != "$previous" ] || fail "The cluster is not healthy yet. See: $logs"
        echo "install: The cluster did not become healthy. Going back to $previous" >&2
        hand_over "$previous"
        choose "$previous"
        restart && operate "$previous" status --wait "$wait" ||
            fail "The cluster is not healthy with the previous version either. See: $logs"
        has_failed=yes
    fi
    rm $unfinished
fi
start
"""
START_ADDRESS: Final = r"""systemctl enable --quiet --now @address_unit
"""
ENDING: Final = r"""
[ -z "${has_failed-}" ] || fail "The upgrade failed, and the previous version runs again: $logs"
echo "Sentrio is running on @name. Its logs: $logs"
"""


def format_installer(plan: DeploymentPlan, host: Host, services: Sequence[Service]) -> str:
    """Return the text of a host's install script."""
    servers = [service for service in services if service.config]
    parts = [
        BEGINNING,
        CHECK_KEEPALIVED if plan.address else "",
        CHECK_MAXMEMORY if host.nodes else "",
        COMPOSE_FUNCTIONS if plan.image else SYSTEMD_FUNCTIONS,
        BUILD,
        FILES,
        ARCHIVER if any(service.kind == "archiver" for service in services) else "",
        ARCHIVE_FOLDER if any(service.archive for service in services) else "",
        CERTIFICATES if plan.tls else "",
        ADDRESS_FILES if plan.address else "",
        START,
        START_ADDRESS if plan.address else "",
        ENDING,
    ]
    return ShellTemplate("".join(parts)).substitute(
        name=host.name,
        ip=host.ip,
        memory=host.memory // MIB,
        min_memory=int(host.memory * VISIBLE_MEMORY) // MIB,
        node_memory=host.node_memory if host.nodes else 0,
        maxmemory=f"{plan.maxmemory // MIB}mb",
        sources="a checkout" if plan.image else "a folder of wheels, a wheel or a checkout",
        wait=HEALTH_TIMEOUT_SECONDS,
        router_wait=ROUTER_TIMEOUT_SECONDS,
        releases=RELEASES,
        image=shlex.quote(plan.image),
        owner=OWNER,
        config=CONFIG_FOLDER,
        data=DATA_FOLDER,
        tls=TLS_FOLDER,
        form_environment=FORM_ENVIRONMENT,
        archiver_environment=ARCHIVER_ENVIRONMENT,
        follow_line=FOLLOW_LINE,
        archive=plan.archive,
        names=" ".join(service.name for service in services),
        configs=" ".join(service.config_path for service in services if service.config),
        target=TARGET,
        units=" ".join(map(name_unit, services)),
        server_units=" ".join(map(name_unit, servers)),
        server_names=" ".join(service.name for service in servers),
        restarted_units=" ".join(name_unit(each) for each in services if each.kind != "router"),
        nodes=" ".join(map(str, plan.nodes)),
        tls_options=" ".join(list_tls_options(plan)),
        address=plan.address,
        address_unit=ADDRESS_UNIT,
        family="ipv6" if ":" in plan.address else "ipv4",
    )
