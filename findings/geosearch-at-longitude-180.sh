#!/usr/bin/env bash
# Valkey 9.1.0: GEOSEARCH around longitude 180 misses members that it finds around longitude -180.
#
# Both name the same meridian, and both are valid. A member at 170 degrees west and 10 degrees south is
# about 1,570 km from where that meridian crosses the equator, but a radius of 3,000 km has it only in one of
# the two searches. Redis 7.0.15 and 8.8.0 do the same.
#
# Output: "around -180: island; around 180: (none)".
# Exits with 0 as long as this is so. Usage: geosearch-at-longitude-180.sh (needs micromamba)
set -euo pipefail
folder=$(mktemp -d)
server=
trap 'test -z "$server" || kill "$server"; wait; rm -rf "$folder"' EXIT
MAMBA_ROOT_PREFIX=$folder/mamba micromamba create -q -y -p "$folder/valkey" \
    -c conda-forge valkey-server=9.1.0
"$folder/valkey/bin/valkey-server" --version
port=17444
"$folder/valkey/bin/valkey-server" --port $port --bind 127.0.0.1 --dir "$folder" --save '' >/dev/null &
server=$!
ask() {
    "$folder/valkey/bin/valkey-cli" -p $port "$@"
}
for _ in $(seq 100); do
    ask ping >/dev/null 2>&1 && break
    sleep 0.1
done
ask geoadd places -170 -10 island >/dev/null
west=$(ask geosearch places fromlonlat -180 0 byradius 3000 km)
east=$(ask geosearch places fromlonlat 180 0 byradius 3000 km)
echo "around -180: ${west:-(none)}; around 180: ${east:-(none)}"
[[ $west == island && -z $east ]]
