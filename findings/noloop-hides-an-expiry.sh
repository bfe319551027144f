#!/usr/bin/env bash
# Redis 8.8.0: a client with NOLOOP gets no invalidation if its own read finds that a key has expired.
#
# The deletion happens during the client's command, and is treated like a change of its own. The
# client goes on caching the old value. Active expiry is off here, so that the read comes first.
#
# Output: "invalidations without NOLOOP: 1, with NOLOOP: 0".
# Exits with 0 as long as this is so. Usage: noloop-hides-an-expiry.sh (needs micromamba)
set -euo pipefail
folder=$(mktemp -d)
server=
trap '[[ -z $server ]] || kill "$server"; wait; rm -rf "$folder"' EXIT
MAMBA_ROOT_PREFIX=$folder/mamba micromamba create -q -y -p "$folder/redis" \
    -c conda-forge redis-server=8.8.0
PATH=$folder/redis/bin:$PATH
redis-server --version
redis-server --port 0 --unixsocket "$folder/sock" --dir "$folder" --save '' \
    --enable-debug-command yes >"$folder/log" &
server=$!
until redis-cli -s "$folder/sock" PING 2>/dev/null | grep -q PONG; do sleep 0.1; done

count_invalidations() {
    printf '%s\n' 'DEBUG SET-ACTIVE-EXPIRE 0' 'SET key 1 PX 500' "CLIENT TRACKING ON $1" \
        'GET key' 'DEBUG SLEEP 1' 'EXISTS key' PING |
        redis-cli -3 --show-pushes yes -s "$folder/sock" | grep -c invalidate || true
}

plain=$(count_invalidations '')
noloop=$(count_invalidations NOLOOP)
echo "invalidations without NOLOOP: $plain, with NOLOOP: $noloop"
[[ $plain -eq 1 && $noloop -eq 0 ]]
