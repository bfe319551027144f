#!/usr/bin/env bash
# Redis 7.2.3 deletes the keys of a slot that returns to a master, and then no master owns the slot. So does 7.0.15.
#
# The cause lies in the earlier move, which has ended well: CLUSTER SETSLOT NODE reached the old owner before the new
# owner's gossip did. From then on, any claim to the slot wins there, whatever its epoch. When the slot comes back, in
# the documented order, one PING that is still under way takes it again. Redis 8.8.0 keeps the keys (redis#12564).
#
# Output: "gossip first: 1 key, the slot has 1 owner", "request first: 0 key, the slot has 0 owner".
# Exits with 0 as long as this is so. Usage: returning-slot-loses-its-keys.sh (needs micromamba)
set -euo pipefail
folder=$(mktemp -d)
servers=()
trap 'for each in "${servers[@]}"; do kill "$each"; done; wait; rm -rf "$folder"' EXIT
MAMBA_ROOT_PREFIX=$folder/mamba micromamba create -q -y -p "$folder/redis" -c conda-forge redis-server=7.2.3
PATH=$folder/redis/bin:$PATH
redis-server --version
home=17461
away=17462
pings=3 # seconds in which two nodes have exchanged several
tell() {
    redis-cli -e -p "$@" >>"$folder/replies"
}
for port in $home $away; do
    redis-server --port $port --bind 127.0.0.1 --dir "$folder" --save '' --enable-debug-command yes \
        --cluster-enabled yes --cluster-config-file $port.conf --logfile $port.log &
    servers+=($!)
done
sleep 1
tell $home cluster addslotsrange 0 16382
tell $away cluster addslots 16383
tell $home cluster meet 127.0.0.1 $away
sleep $((2 * pings))
home_id=$(redis-cli -p $home cluster myid)
away_id=$(redis-cli -p $away cluster myid)

for first in gossip request; do
    slot=$(redis-cli -p $home cluster keyslot $first)
    tell $away cluster setslot "$slot" importing "$home_id"
    tell $home cluster setslot "$slot" migrating "$away_id"
    # With a pipeline of slots, the request overtakes gossip by chance. Here it does for certain.
    order="$away $home"
    [[ $first == gossip ]] || order="$home $away"
    for port in $order; do
        tell "$port" cluster setslot "$slot" node "$away_id"
        sleep $pings
    done
    tell $away set $first value

    tell $home cluster setslot "$slot" importing "$away_id"
    tell $away cluster setslot "$slot" migrating "$home_id"
    tell $away migrate 127.0.0.1 $home $first 0 5000
    # A PING arrives while the node is busy.
    printf '%s\n' multi "debug sleep $pings" "cluster setslot $slot node $home_id" exec | tell $home
    tell $away cluster setslot "$slot" node "$home_id"
    sleep $pings
    owners=$(for port in $home $away; do redis-cli -p $port exists $first; done | grep -c '^[01]$' || true)
    echo "$first first: $(redis-cli -p $home cluster countkeysinslot "$slot") key, the slot has $owners owner"
done | tee "$folder/output"
diff "$folder/output" - <<'EXPECTED'
gossip first: 1 key, the slot has 1 owner
request first: 0 key, the slot has 0 owner
EXPECTED
