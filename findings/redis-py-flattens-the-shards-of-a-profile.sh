#!/usr/bin/env bash
# By default, redis-py 8.2.1 speaks RESP3 and converts the reply of FT.PROFILE to the shape of RESP2. The conversion
# removes the array around the profiles of the shards. In RESP2, "Coordinator" is always the third element. After
# the conversion, its position depends on the number of shards. The script calls the conversion without a server.
#
# Output: "1 shards: 2", "3 shards: 4" (the index of "Coordinator").
# Exits with 0 as long as this is so. Usage: redis-py-flattens-the-shards-of-a-profile.sh
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder/venv"
"$folder/venv/bin/pip" install -q --disable-pip-version-check redis==8.2.1 2>/dev/null
"$folder/venv/bin/python" - <<'PYTHON' | tee "$folder/output"
import redis

for count in (1, 3):
    profile = {"Shards": [{"Total profile time": 1.0}] * count, "Coordinator": {}}
    converted = redis.Redis().ft()._resp3_profile_dict_to_list(profile, flat_top=True)
    print(count, "shards:", converted.index("Coordinator"))
PYTHON
diff "$folder/output" - <<'EXPECTED'
1 shards: 2
3 shards: 4
EXPECTED
