#!/usr/bin/env bash
# `one << width` with two `i64` values is a shift of 64 bits. If the left one is a constant, even by
# way of a variable of type `i64`, mypyc (mypy 2.4.1) writes it into the C code as a plain `int`. The
# shift then has 32 bits, and its result is silently wrong for a width of 31 or more.
#
# Output: "interpreted: 1099511627776", and another number after "compiled:".
# Exits with 0 as long as this is so. Needs a C compiler and the headers of Python.
# Usage: mypyc-shifts-a-constant-in-32-bits.sh
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder/venv"
"$folder/venv/bin/pip" install -q --disable-pip-version-check "mypy[mypyc]==2.4.1" setuptools==80.9.0
cd "$folder"
cat >shifting.py <<'PYTHON'
from mypy_extensions import i64


def make_bit(width: i64) -> i64:
    one: i64 = 1
    return one << width
PYTHON
try='import shifting; print(shifting.make_bit(40))'
interpreted=$(venv/bin/python -c "$try")
echo "interpreted: $interpreted"
venv/bin/mypyc shifting.py >/dev/null 2>&1
compiled=$(venv/bin/python -c "$try")
echo "compiled: $compiled"
[[ $interpreted == 1099511627776 && $compiled != "$interpreted" ]]
