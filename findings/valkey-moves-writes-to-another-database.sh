#!/usr/bin/env bash
# Valkey 9.1.0 puts writes into another database while their slot moves by CLUSTER MIGRATESLOTS. So does 9.1.2.
#
# The source sends a snapshot of the slot, database by database, and then the writes since. It selects a
# database for these only if it differs from that of the write before, and assumes 0 at first. The target is
# still in the last database of the snapshot. So writes to database 0 are lost there, and replace keys of the
# other database. Both nodes report success.
#
# The script stops the move after the snapshot with Valkey's own DEBUG SLOTMIGRATION.
#
# Output: "source: db0=new0 db1=old1, the move: success, target: db0=old0 db1=new0".
# Exits with 0 as long as this is so. Usage: valkey-moves-writes-to-another-database.sh (needs micromamba)
set -euo pipefail
folder=$(mktemp -d)
servers=()
trap 'for each in "${servers[@]}"; do kill "$each"; done; wait; rm -rf "$folder"' EXIT
MAMBA_ROOT_PREFIX=$folder/mamba micromamba create -q -y -p "$folder/valkey" \
    -c conda-forge valkey-server=9.1.0
"$folder/valkey/bin/valkey-server" --version
source=17441
target=17442
ask() {
    "$folder/valkey/bin/valkey-cli" -p "$@"
}
until_shown() { # TEXT PORT COMMAND...
    local text=$1
    shift
    for _ in $(seq 300); do
        if ask "$@" | grep -qF -- "$text"; then
            return
        fi
        sleep 0.1
    done
    echo "$* never shows $text" >&2
    exit 1
}
for port in $source $target; do
    mkdir "$folder/$port"
    "$folder/valkey/bin/valkey-server" --port $port --bind 127.0.0.1 --dir "$folder/$port" --save '' \
        --cluster-enabled yes --cluster-databases 2 --enable-debug-command yes >/dev/null &
    servers+=($!)
done
for port in $source $target; do
    until_shown PONG $port ping 2>/dev/null
done
ask $source cluster addslotsrange 0 16383 >/dev/null
ask $target cluster set-config-epoch 2 >/dev/null
ask $source cluster meet 127.0.0.1 $target >/dev/null
until_shown cluster_known_nodes:2 $target cluster info
until_shown cluster_state:ok $target cluster info
show() { # PORT
    echo "db0=$(ask "$1" -n 0 get key) db1=$(ask "$1" -n 1 get key)"
}
ask $source -n 0 set key old0 >/dev/null
ask $source -n 1 set key old1 >/dev/null
slot=$(ask $source cluster keyslot key)

ask $source debug slotmigration prevent-pause 1 >/dev/null
ask $source cluster migrateslots slotsrange "$slot" "$slot" node "$(ask $target cluster myid)" >/dev/null
until_shown waiting-to-pause $source cluster getslotmigrations
ask $source -n 0 set key new0 >/dev/null
before=$(show $source)
ask $source debug slotmigration prevent-pause 0 >/dev/null
until_shown success $source cluster getslotmigrations
echo "source: $before, the move: success, target: $(show $target)" | tee "$folder/output"
grep -qF "source: db0=new0 db1=old1, the move: success, target: db0=old0 db1=new0" "$folder/output"
