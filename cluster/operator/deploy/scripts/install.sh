#!/bin/sh
# Installs and starts Sentrio on the host that install.env describes. Run it there, as root:
#
#   ./install SOURCE      Install the program from a checkout, or upgrade it. Without containers,
#                         SOURCE may also be a wheel or a folder of wheels.
#   ./install --rollback  Go back to the version before the last upgrade.
#   ./install             Renew certificates and addresses, and start what is not running.
#
#   --wait SECONDS        How long an upgrade waits for a cluster that makes no progress (600).
#   --prepare             Only start the servers: upgrade nothing, and do not join the cluster.
#   --build               Only install SOURCE beside the running version.
#   --stop                Stop all services, which will start with SOURCE. For a new protocol
#                         version, run this on all hosts, and then ./install on each.
#
# Data is never replaced, and in config files only addresses and the password are, since the
# servers maintain them.
set -eu
umask 022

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

# This file defines all variables with uppercase names.
# shellcheck source=/dev/null
. "$(dirname "$0")/install.env"
# shellcheck source-path=SCRIPTDIR source=check.sh
. "$(dirname "$0")/check.sh"
source='' mode='' wait=600
while [ $# -gt 0 ]; do
    case $1 in
        --rollback | --prepare | --build | --stop) mode=${1#--} ;;
        --wait) wait=${2:?needs a number of seconds} && shift ;;
        -*) fail "Usage: ./install [--wait SECONDS] [--prepare|--build|--stop] [SOURCE|--rollback]" ;;
        *) source=$(realpath -e "$1") || fail "Copy $SOURCE_KINDS to this host first." ;;
    esac
    shift
done
[ "$mode" != rollback ] || [ -z "$source" ] || fail "--rollback takes no SOURCE."
case $mode in build | stop) [ -n "$source" ] || fail "--$mode needs a SOURCE." ;; esac
cd "$(dirname "$0")"

# An installation goes on after its ssh has been interrupted, and so may overlap with the next one.
lock=/run/sentrio-install.lock
exec 9>"$lock"
flock --nonblock 9 || {
    # flock exits with 1 only if another process holds the lock, and prints any other reason.
    [ $? = 1 ] || fail "$lock cannot be locked. Put it on a file system that has locks."
    echo "Waiting for another installation on $HOST_NAME to end"
    flock 9
}

# The limits of the processes are replaced, but the config files are not.
for path in $CONFIGS; do
    [ -e "$path" ] || continue
    size=$(awk '$1 == "maxmemory" { size = toupper($2) } END { print size ? size : 0 }' "$path")
    size=$(numfmt --from=iec "${size%B}")
    [ "$size" -lt "$NODE_MEMORY_BYTES" ] ||
        fail "The maxmemory in $path exceeds the node's new memory limit. Nothing was changed." \
            "First run CONFIG SET maxmemory $MAXMEMORY and CONFIG REWRITE on all nodes."
    if [ -z "$mode" ] && [ "$size" != 0 ] && [ "$((size >> 20))mb" != "$MAXMEMORY" ]; then
        echo "install: $path keeps maxmemory $((size >> 20))mb. For the plan's $MAXMEMORY, run" \
            "sentrio deploy --overwrite --install SOURCE, or CONFIG SET and CONFIG REWRITE." >&2
    fi
done

# This is systemd.sh or compose.sh. Both define the same functions, $logs, $owner and
# $build_advice.
# shellcheck source-path=SCRIPTDIR source=systemd.sh
. ./runtime.sh

# Make the modules a part of a release: add_modules RELEASE
add_modules() {
    [ -d modules ] || return 0
    cp -R modules "$1" && chmod -R a+rX "$1/modules" &&
        find modules -mindepth 1 -maxdepth 1 | sort |
        sed "s|^|loadmodule $RELEASES/current/|" >"$1/modules.conf"
}

# Let the servers run a release from their next start on: choose RELEASE
choose() {
    # CONFIG REWRITE has listed the modules of the former release, which the new one may lack.
    for path in $CONFIGS; do
        [ ! -e "$path" ] || sed -i "\\|^loadmodule \"*$RELEASES/current/|d" "$path"
    done
    activate "$1"
    ln -sfn "$1" "$RELEASES/current"
}

# Each release has a folder of its own, so that running servers never see their code change. It is
# named after its source and modules, so that installing the same ones again restarts nothing.
current=$(readlink "$RELEASES/current" || true)
release=$current
if [ "$mode" = rollback ]; then
    release=$(readlink "$RELEASES/previous") || fail "This host has not been upgraded yet."
elif [ -n "$source" ]; then
    digest=$(find "$source" -name .git -prune -o -type f -exec sha256sum {} + | cut -c 1-64 | sort)
    [ ! -d modules ] || digest=$digest$(find modules -type f -exec sha256sum {} + | sort)
    release=$RELEASES/$(echo "$digest" | sha256sum | cut -c 1-12)
    if [ ! -e "$release/complete" ]; then
        echo "Installing $source into $release"
        if ! { build "$release" && add_modules "$release"; }; then
            rm -rf "$release"
            fail "$source cannot be installed. Nothing was changed. $build_advice"
        fi
        touch "$release/complete"
    fi
    show_version "$release" | grep -F core=compiled ||
        fail "$source has no compiled core for this host, and would be several times slower." \
            "Nothing was changed. $build_advice"
    show_version "$release" | sed -n 's/.* protocol=\([0-9]*\).*/\1/p' >"$release/protocol"
    [ "$mode" != build ] || exit 0
    [ -n "$current" ] || { choose "$release" && current=$release; }
    # The plan may have another name for the image.
    activate "$current"
fi

# The file `unfinished` makes the next run continue one that was interrupted.
unfinished=$RELEASES/unfinished

if [ "$mode" = stop ]; then
    stop
    [ "$release" = "$current" ] || ln -sfn "$current" "$RELEASES/previous"
    choose "$release"
    rm -f "$unfinished"
    exit
fi
[ "$(protocol_of "$release")" = "$(protocol_of "$current")" ] ||
    fail "That build has protocol version $(protocol_of "$release"), and this host has" \
        "$(protocol_of "$current"), so the hosts cannot restart in turn. Nothing was changed." \
        "Stop all servers, and start them with that build:" \
        "sentrio deploy --install SOURCE --stop-all"

install -d -m 755 "$CONFIG" "$DATA"
for name in $SERVICE_NAMES; do
    install -d -o "$owner" -g "$owner" -m 700 "$DATA/$name"
done
for path in $CONFIGS; do
    [ -e "$path" ] || put "$owner" 600 "$(basename "$path")" "$path"
done
[ -e "$FORM_ENVIRONMENT" ] || put root 600 form.env "$FORM_ENVIRONMENT"
grep -qxF "$FOLLOW_LINE" "$FORM_ENVIRONMENT" || echo "$FOLLOW_LINE" >>"$FORM_ENVIRONMENT"
adopt 'cluster ' router.conf "$CONFIG/router.conf" || true
# The file `rebind` makes the next run restart the router if this one is interrupted.
grep -qxF "$(grep '^bind ' router.conf)" "$CONFIG/router.conf" || touch "$CONFIG/rebind"
adopt 'bind ' router.conf "$CONFIG/router.conf" || true
# Nodes read their password only when they start, which the file `redeclare` asks for.
for path in $CONFIGS; do
    password=$(sed -n 's/^requirepass //p' "$(basename "$path")")
    if [ -n "$password" ] && ! grep '^requirepass ' "$path" | grep -qFe "$password"; then
        touch "$CONFIG/redeclare"
        adopt 'requirepass ' "$(basename "$path")" "$path" || true
    fi
done

# Without this, the kernel may refuse the fork for a slow read.
install -d /etc/sysctl.d
echo 'vm.overcommit_memory = 1' >/etc/sysctl.d/60-sentrio.conf
sysctl -q -p /etc/sysctl.d/60-sentrio.conf || echo "install: Set vm.overcommit_memory by hand." >&2

if [ -n "$ARCHIVER_ENVIRONMENT" ]; then
    # Another destination may need other keys. The archiver starts again with the other services.
    if [ ! -e "$ARCHIVER_ENVIRONMENT" ] || ! is_archiving_to "$ARCHIVE"; then
        put root 600 archiver.env "$ARCHIVER_ENVIRONMENT"
        rm -f "$CONFIG/store-ca.crt"
        stop_archiver
    fi
    [ -e "$CONFIG/store-ca.crt" ] || put root 640 store-ca.crt "$CONFIG/store-ca.crt"
    grep -qxF "$FOLLOW_LINE" "$ARCHIVER_ENVIRONMENT" ||
        echo "$FOLLOW_LINE" >>"$ARCHIVER_ENVIRONMENT"
    adopt SENTRIO_URL= archiver.env "$ARCHIVER_ENVIRONMENT" || true
fi
if [ -n "$ARCHIVE_FOLDER" ]; then
    [ -d "$ARCHIVE_FOLDER" ] || install -d -o "$owner" -g "$owner" -m 700 "$ARCHIVE_FOLDER"
fi

if [ -n "$TLS_FOLDER" ]; then
    install -d -g "$owner" -m 750 "$TLS_FOLDER"
    for name in ca.crt tls.key tls.crt; do
        put root 640 "tls/$name" "$TLS_FOLDER/$name"
    done
fi

if [ -e "$CONFIG/rebind" ]; then
    restart_router || fail "The router cannot listen at its new address. See: $logs"
    rm "$CONFIG/rebind"
fi

# Install a config file that has changed, and reload its unit if that runs: configure UNIT FROM TO
configure() {
    cmp -s "$2" "$3" && return
    put root 644 "$2" "$3"
    ! systemctl is-active --quiet "$1" || systemctl reload "$1"
}

if [ -n "$ADDRESS" ]; then
    # The balancer listens at the address before its host holds it. Clients that connect for each
    # request would use up its source ports, if these were not reused.
    printf '%s = 1\n' "net.$ADDRESS_FAMILY.ip_nonlocal_bind" net.ipv4.tcp_tw_reuse \
        >/etc/sysctl.d/60-sentrio-address.conf
    sysctl -q -p /etc/sysctl.d/60-sentrio-address.conf
    interface=$(ip -o address | awk -v address=" $IP/" 'index($0, address) { print $2; exit }')
    sed "s/INTERFACE/$interface/" keepalived.conf >keepalived.conf.local
    install -m 644 "systemd/$ADDRESS_UNIT" "systemd/$BALANCER_UNIT" /etc/systemd/system/
    systemctl daemon-reload
    configure "$BALANCER_UNIT" haproxy.cfg "$CONFIG/haproxy.cfg"
    ! systemctl is-active --quiet "$ADDRESS_UNIT" || systemctl start "$BALANCER_UNIT"
    configure "$ADDRESS_UNIT" keepalived.conf.local "$CONFIG/keepalived.conf"
fi

if [ "$mode" = prepare ]; then
    start
    exit
fi

# Fail if the cluster needs this host. A host whose servers are down has to restart in any case.
hand_over() {
    operate "$1" cluster failover --evacuate "$IP" --yes || ! is_running ||
        fail "The cluster cannot do without this host now. Once it can, install again."
}

# `operate` sets SENTRIO_RESTART_SAFE, so that full memory does not block the upgrade that cures it.
# A rollback must not depend on the release that it leaves, which may not even start.
if [ "$release" != "$current" ]; then
    if [ "$mode" != rollback ] && [ ! -e "$unfinished" ]; then
        start before_upgrade
        operate "$release" status --wait "$wait" >/dev/null ||
            fail "The cluster is not healthy: see sentrio status. This host was not upgraded."
        ln -sfn "$current" "$RELEASES/previous"
    fi
    operate "$release" cluster failover --evacuate "$IP" --yes ||
        fail "The cluster cannot do without this host now. Its version has not changed."
    touch "$unfinished"
    choose "$release"
elif [ -e "$unfinished" ]; then
    hand_over "$release"
fi
if [ -e "$unfinished" ]; then
    echo "Restarting the servers with $release"
    previous=$(readlink "$RELEASES/previous")
    if ! { restart && operate "$release" status --wait "$wait"; }; then
        [ "$release" != "$previous" ] || fail "The cluster is not healthy yet. See: $logs"
        echo "install: The cluster did not become healthy. Going back to $previous" >&2
        hand_over "$previous"
        choose "$previous"
        { restart && operate "$previous" status --wait "$wait"; } ||
            fail "The cluster is not healthy with the previous version either. See: $logs"
        has_failed=yes
    fi
    rm "$unfinished"
elif [ -e "$CONFIG/redeclare" ]; then
    hand_over "$release"
    echo "Restarting the servers with the new password"
    { restart && operate "$release" status --wait "$wait"; } ||
        fail "The cluster is not healthy yet. See: $logs"
fi
rm -f "$CONFIG/redeclare"
start
if [ -n "$ADDRESS" ]; then
    systemctl enable --quiet "$ADDRESS_UNIT"
    systemctl start "$ADDRESS_UNIT" "$BALANCER_UNIT"
fi

[ -z "${has_failed-}" ] || fail "The upgrade failed, and the previous version runs again: $logs"
echo "Sentrio is running on $HOST_NAME. Its logs: $logs"
