#!/usr/bin/env bash
# valkey-check-aof 9.1.0 calls the append-only file of a healthy Valkey 9.1.0 invalid.
#
# Valkey 9 begins its snapshots with VALKEY instead of REDIS. The tool takes such a base for a file
# of commands, reports a format error at offset 0, and recommends --fix. The server loads the file.
#
# Output: "Start to check BASE AOF (RESP format).", "AOF appendonly.aof.1.base.rdb is not valid. ..."
# Exits with 0 as long as this is so. Usage: valkey-check-aof-rejects-its-own-base.sh (needs micromamba)
set -euo pipefail
folder=$(mktemp -d)
server=""
trap '[[ -z $server ]] || kill "$server"; wait; rm -rf "$folder"' EXIT
MAMBA_ROOT_PREFIX=$folder/mamba micromamba create -q -y -p "$folder/valkey" \
    -c conda-forge valkey-server=9.1.0
bin=$folder/valkey/bin
"$bin/valkey-server" --version
"$bin/valkey-server" --port 0 --unixsocket "$folder/socket" --dir "$folder" --save '' \
    --appendonly yes --appendfsync always >"$folder/log" &
server=$!
until [[ $("$bin/valkey-cli" -s "$folder/socket" set key value 2>&1) == OK ]]; do sleep 0.1; done
if "$bin/valkey-check-aof" "$folder/appendonlydir/appendonly.aof.manifest" | tee "$folder/output"; then
    exit 1
fi
grep -q 'base.rdb is not valid' "$folder/output"
