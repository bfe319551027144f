"""Shells complete the program's command lines, as docs/how-to/install.md sets them up."""

from __future__ import annotations

import os
import re
import shutil
from pathlib import Path
from typing import Final

import pytest

from tests.support.checkout.installation import ROOT
from tests.support.checkout.pages import write_program
from tests.support.machines.terminals import on_terminal

FILES: Final = {"bash": ".bashrc", "zsh": ".zshrc", "fish": ".config/fish/config.fish"}
ABOVE: Final = {"zsh": "autoload -Uz compinit && compinit -u\n"}
"""What the page expects above that line."""


def read_setup(shell: str) -> str:
    """Return the line that the page adds to the shell's configuration."""
    text = (ROOT / "docs/how-to/install.md").read_text()
    found = re.search(rf"^echo '(.*)' >> ~/{re.escape(FILES[shell])}", text, re.MULTILINE)
    assert found is not None, shell
    return found[1]


@pytest.mark.long_except("bash")
@pytest.mark.parametrize("name", FILES)
def test_completion(name: str, tmp_path: Path) -> None:
    if shutil.which(name) is None:
        pytest.skip(f"needs {name}")
    file = tmp_path / FILES[name]
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(f"{ABOVE.get(name, '')}{read_setup(name)}\necho started\n")
    variables = {
        **os.environ,
        "HOME": str(tmp_path),
        "PATH": write_program(tmp_path),
        "TERM": "xterm",
    }
    for variable in ("XDG_CONFIG_HOME", "XDG_DATA_HOME", "ZDOTDIR"):
        variables.pop(variable, None)
    with on_terminal([name, "-i"], variables, tmp_path) as shell:
        shell.wait_for("started")
        for typed, completed in (
            ("sentrio clu", "ster"),
            ("sentrio cluster resh", "ard"),
            ("sentrio cluster check 7000 --no-st", "ray-keys"),
            ("sentrio cluster fix 7000 --conflicts ow", "ner"),
            ("sentrio node --maxmemory-pol", "icy"),
        ):
            shell.type(f"{typed}\t")
            shell.wait_for(completed)
            shell.type("\x15")  # deletes the line
