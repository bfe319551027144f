"""A text in the forms in which editors and shells save it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import pytest

Save = Callable[[str], bytes]

READABLE: Final[dict[str, Save]] = {
    "CRLF": lambda text: text.replace("\n", "\r\n").encode(),
    "CR": lambda text: text.replace("\n", "\r").encode(),
    "mark": lambda text: text.encode("utf-8-sig"),
    "mark and CRLF": lambda text: text.replace("\n", "\r\n").encode("utf-8-sig"),
    "tabs": lambda text: text.replace(" ", "\t").encode(),
    "aligned": lambda text: text.replace(" ", " \t ").replace("\n", "\t\n\t").encode(),
}
UTF16: Final[dict[str, Save]] = {
    "with mark": lambda text: text.replace("\n", "\r\n").encode("utf-16"),
    "little-endian": lambda text: text.encode("utf-16-le"),
    "big-endian": lambda text: text.encode("utf-16-be"),
}
each_readable_form: Final = pytest.mark.parametrize("save", READABLE.values(), ids=READABLE)
each_utf16_form: Final = pytest.mark.parametrize("save", UTF16.values(), ids=UTF16)
NAMES_ENCODING: Final = "UTF-16. Save it as UTF-8"
