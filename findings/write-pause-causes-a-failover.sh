#!/usr/bin/env bash
# Redis 8.8.0 under Sentinel: CLIENT PAUSE WRITE makes the sentinels replace a healthy master, and
# writes continue on its replica while the pause lasts.
#
# The WRITE mode answers PING, so that a master stays up for its monitors. But it holds PUBLISH, and
# a sentinel publishes its hello on the connection that carries its PINGs. They wait behind it until
# down-after-milliseconds has passed.
#
# Output: "the paused master answers: PONG", "its replica has become: master", "a write there: OK".
# Exits with 0 as long as this is so. Usage: write-pause-causes-a-failover.sh (needs micromamba)
set -euo pipefail
folder=$(mktemp -d)
servers=()
trap 'kill -9 "${servers[@]}"; wait 2>/dev/null; rm -rf "$folder"' EXIT
MAMBA_ROOT_PREFIX=$folder/mamba micromamba create -q -y -p "$folder/redis" \
    -c conda-forge redis-server=8.8.0
PATH=$folder/redis/bin:$PATH
cd "$folder"
redis-server --version
master=27391 replica=27392 sentinel=27393

start() {
    redis-server "$@" --bind 127.0.0.1 >>log &
    servers+=($!)
}

wait_for() {
    for _ in {1..300}; do
        [[ $(redis-cli -p "${@:2}" 2>&1) != *$1* ]] || return 0
        sleep 0.1
    done
    echo "no \"$1\" in the reply to ${*:3}" >&2
    return 1
}

start --port $master --save '' --repl-diskless-sync-delay 0
start --port $replica --save '' --replicaof 127.0.0.1 $master
wait_for master_link_status:up $replica INFO replication
printf '%s\n' "sentinel monitor shop 127.0.0.1 $master 1" \
    "sentinel down-after-milliseconds shop 2000" >sentinel.conf
start sentinel.conf --sentinel --port $sentinel
wait_for $replica $sentinel SENTINEL REPLICAS shop

redis-cli -p $master CLIENT PAUSE 60000 WRITE >/dev/null
{
    echo "the paused master answers: $(redis-cli -p $master PING)"
    wait_for role:master $replica INFO replication
    echo "its replica has become: $(redis-cli -p $replica ROLE | sed -n 1p)"
    echo "a write there: $(redis-cli -p $replica SET key value)"
} | tee output
diff output - <<'EXPECTED'
the paused master answers: PONG
its replica has become: master
a write there: OK
EXPECTED
