"""The examples of docs/how-to/connect.md run as written, with and without a password."""

from __future__ import annotations

import re
import sys
from pathlib import Path
from typing import Final

import pytest

from sentrio.testing import RouterProcess
from tests.applications.programs import Programs
from tests.conftest import require_program
from tests.support.checkout.installation import ROOT

PAGE: Final = (ROOT / "docs/how-to/connect.md").read_text(encoding="utf-8")
EXAMPLES: Final = dict(re.findall(r"```(\w+)\n(.*?)```", PAGE, re.DOTALL))
# The name of the file and the interpreter, by language.
RUNTIMES: Final = {
    "python": ("order.py", sys.executable),
    "javascript": ("order.mjs", "node"),
    "ruby": ("order.rb", "ruby"),
    "php": ("order.php", "php"),
}


@pytest.mark.parametrize("language", EXAMPLES)
def test_example_places_an_order(
    request: pytest.FixtureRequest,
    shared_router: RouterProcess,
    programs: Programs,
    tmp_path: Path,
    language: str,
) -> None:
    name, interpreter = RUNTIMES[language]
    require_program(interpreter)
    if language == "javascript":
        (tmp_path / "node_modules").symlink_to(request.getfixturevalue("packages"))
    script = tmp_path / name
    script.write_text(EXAMPLES[language])
    shared_router.call("DEL", "orders")
    shared_router.call("ACL", "SETUSER", "shop", "on", ">a/secret", "~*", "+@all")
    for login in ("", "shop:a%2Fsecret@"):
        url = f"redis://{login}{shared_router.endpoint}"
        program = programs.start(interpreter, str(script), REDIS_URL=url)
        program.wait(30)
        assert program.output == "9 left\n"
    assert shared_router.call("LRANGE", "orders", 0, -1) == ["tea", "tea"]
