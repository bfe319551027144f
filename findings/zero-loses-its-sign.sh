#!/usr/bin/env bash
# Redis 8.8.0: loading a snapshot turns a score of -0 into 0, and so changes DEBUG DIGEST.
#
# A skiplist keeps the sign of a zero, and a listpack does not. A sorted set that has shrunk remains
# a skiplist, but is loaded as a listpack. So a healthy server that has restarted can have another
# digest than its master. No client has to send -0: it is the product of 0 and a negative weight.
#
# Output: "before: -0 in a skiplist, after: 0 in a listpack, the digest has changed".
# Exits with 0 as long as this is so. Usage: zero-loses-its-sign.sh (needs micromamba)
set -euo pipefail
folder=$(mktemp -d)
server=
trap '[[ -z $server ]] || kill "$server"; wait; rm -rf "$folder"' EXIT
MAMBA_ROOT_PREFIX=$folder/mamba micromamba create -q -y -p "$folder/redis" \
    -c conda-forge redis-server=8.8.0
PATH=$folder/redis/bin:$PATH
redis-server --version

ask() {
    redis-cli -s "$folder/socket" "$@"
}

describe() {
    echo "$(ask ZSCORE reversed player0) in a $(ask OBJECT ENCODING reversed)"
}

redis-server --port 0 --unixsocket "$folder/socket" --dir "$folder" --save '' \
    --enable-debug-command yes >"$folder/log" &
server=$!
until ask PING 2>/dev/null | grep -q PONG; do sleep 0.1; done
{
    for number in {0..199}; do
        echo "ZADD points $number player$number"
    done
    echo "ZUNIONSTORE reversed 1 points WEIGHTS -1"
    echo "ZREMRANGEBYRANK reversed 0 -11"
} | ask >"$folder/replies"
before=$(describe)
digest=$(ask DEBUG DIGEST)
ask DEBUG RELOAD >>"$folder/replies"
[[ $(ask DEBUG DIGEST) == "$digest" ]] && verdict="is the same" || verdict="has changed"
seen="before: $before, after: $(describe), the digest $verdict"
echo "$seen"
[[ $seen == "before: -0 in a skiplist, after: 0 in a listpack, the digest has changed" ]]
