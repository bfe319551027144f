#!/usr/bin/env bash
# redis-benchmark 8.8.0: with threads, a run lasts until the next multiple of about 250 ms.
#
# The idle time after the last reply counts towards the rate, so a short run reports about the same low
# rate for any server. `--cluster` also uses threads, even without `--threads`. A run of five seconds can
# still be 5% too slow.
#
# Output: 300 PINGs take well under 100 ms without threads, and 250 to 260 ms with two.
# Exits with 0 as long as this is so. Usage: redis-benchmark-threads-round-the-time.sh (needs micromamba)
set -euo pipefail
folder=$(mktemp -d)
server=
trap 'test -z "$server" || kill "$server"; wait; rm -rf "$folder"' EXIT
MAMBA_ROOT_PREFIX=$folder/mamba micromamba create -q -y -p "$folder/redis" \
    -c conda-forge redis-server=8.8.0
bin=$folder/redis/bin
"$bin/redis-benchmark" --version
port=17461
"$bin/redis-server" --port $port --bind 127.0.0.1 --dir "$folder" --save '' >/dev/null &
server=$!
for _ in $(seq 100); do
    "$bin/redis-cli" -p $port ping >/dev/null 2>&1 && break
    sleep 0.1
done
# Prints the median of five durations in milliseconds, as the reported rates imply them.
measure() {
    for _ in 1 2 3 4 5; do
        "$bin/redis-benchmark" -p $port -n 300 -c 4 --csv "$@" ping |
            awk -F '"' 'END { printf "%.0f\n", ($4 + 0 > 0 ? 300000 / $4 : 0) }'
    done | sort -n | sed -n 3p
}
plain=$(measure)
threaded=$(measure --threads 2)
echo "300 PINGs take $plain ms without threads, and $threaded ms with two"
((plain < 200 && threaded >= 245))
