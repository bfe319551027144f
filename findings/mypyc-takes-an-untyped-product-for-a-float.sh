#!/usr/bin/env bash
# A variable holds either an untyped value or a float. mypyc (mypy 2.4.1) takes its product with a
# float for a float, so the compiled code raises TypeError for a complex number or an array.
#
# Output: "interpreted: (1+2j)", "compiled: TypeError: float object expected; got complex".
# Exits with 0 as long as this is so. Needs a C compiler and the headers of Python.
# Usage: mypyc-takes-an-untyped-product-for-a-float.sh
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder/venv"
"$folder/venv/bin/pip" install -q --disable-pip-version-check "mypy[mypyc]==2.4.1" setuptools==80.9.0
cd "$folder"
cat >scaling.py <<'PYTHON'
from typing import Any


def scale(lengths: Any, average: float) -> Any:
    ratios = lengths / average if average else 1.0
    return 1.0 + 0.5 * ratios
PYTHON
cat >try.py <<'PYTHON'
import scaling

try:
    print(scaling.scale(8j, 2.0))
except TypeError as error:
    print(f"TypeError: {error}")
PYTHON
interpreted=$(venv/bin/python try.py)
echo "interpreted: $interpreted"
venv/bin/mypyc scaling.py >/dev/null 2>&1
compiled=$(venv/bin/python try.py)
echo "compiled: $compiled"
[[ $interpreted == "(1+2j)" && $compiled == "TypeError: "* ]]
