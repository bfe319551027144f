#!/usr/bin/env bash
# saq 0.26.4 imports typing_extensions without declaring it. In a new environment, `import saq`
# fails after `pip install saq[redis]`.
#
# Output: "ModuleNotFoundError: No module named 'typing_extensions'".
# Exits with 0 as long as this is so. Usage: saq-lacks-a-dependency.sh
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder/venv"
"$folder/venv/bin/pip" install -q --disable-pip-version-check 'saq[redis]==0.26.4' redis==7.4.1
"$folder/venv/bin/python" -c 'import saq' 2>"$folder/errors" || true
grep "No module named 'typing_extensions'" "$folder/errors"
