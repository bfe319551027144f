#!/usr/bin/env bash
# A slice that ends before its start is empty. Compiled by mypyc (mypy 2.4.1), such a slice of
# `bytes` raises SystemError instead.
#
# Output: "interpreted: b''", "compiled: SystemError: Negative size passed to
# PyBytes_FromStringAndSize".
# Exits with 0 as long as this is so. Needs a C compiler and the headers of Python.
# Usage: mypyc-fails-on-an-empty-slice-of-bytes.sh
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder/venv"
"$folder/venv/bin/pip" install -q --disable-pip-version-check "mypy[mypyc]==2.4.1" setuptools==80.9.0
cd "$folder"
cat >slicing.py <<'PYTHON'
def cut(data: bytes, start: int, stop: int) -> bytes:
    return data[start:stop]
PYTHON
cat >try.py <<'PYTHON'
import slicing

try:
    print(slicing.cut(b"abcdef", 4, 2))
except SystemError as error:
    print(f"SystemError: {error}")
PYTHON
interpreted=$(venv/bin/python try.py)
echo "interpreted: $interpreted"
venv/bin/mypyc slicing.py >/dev/null 2>&1
compiled=$(venv/bin/python try.py)
echo "compiled: $compiled"
[[ $interpreted == "b''" && $compiled == "SystemError: "* ]]
