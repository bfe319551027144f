"""Finds and imports the module that `loadmodule` or MODULE LOAD names."""

from __future__ import annotations

import sys
import traceback
import zlib
from importlib import import_module, invalidate_caches
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path
from types import ModuleType

from sentrio.node.config.modules import is_module_path
from sentrio.node.engine.syntax import parse
from sentrio.node.module_api.module import Module


class ModuleError(Exception):
    """A module cannot be loaded or unloaded. The text says why."""


def find_module(source: str) -> Module:
    """Import a file or folder by its path, or a package by its name. Raises ModuleError.

    A path is read again each time, so MODULE UNLOAD and MODULE LOAD pick up changes.
    """
    if source.endswith((".so", ".dylib")):
        raise ModuleError(
            "Sentrio loads modules in Python, not Redis's shared libraries. JSON, search, time "
            "series and Bloom filters are built in."
        )
    if is_module_path(source) and not Path(source).exists():
        raise ModuleError("No such file or directory")
    invalidate_caches()
    try:
        code = _import_path(Path(source)) if is_module_path(source) else import_module(source)
        module = getattr(code, "module", None)
        if isinstance(module, Module):
            for spec in module._declared.group.specs:
                # Reject an invalid syntax now, or COMMAND DOCS would fail for all commands.
                parse(spec.syntax, len(spec.keys))
            module._declared.release = f"{module.name}@{module.version}/{_checksum(code):08x}"
            return module
    except BaseException as error:
        raise ModuleError(describe_failure(error)) from None
    raise ModuleError('It declares no module. Add `module = Module("name")` to it.')


def _checksum(code: ModuleType) -> int:
    """Return a CRC of a module's source, to detect changes that keep the version number."""
    file = Path(code.__file__ or "")
    checksum = 0
    for path in sorted(file.parent.rglob("*.py")) if file.stem == "__init__" else [file]:
        if path.is_file():  # a package may be in a zip file
            checksum = zlib.crc32(path.read_bytes(), checksum)
    return checksum


def describe_failure(error: BaseException) -> str:
    """Return an exception's text, and the innermost line of its traceback in a module's code."""
    text = f"{type(error).__name__}: {error}"
    for frame, line in reversed(list(traceback.walk_tb(error.__traceback__))):
        package = frame.f_globals.get("__name__", "sentrio").partition(".")[0]
        if package != "sentrio" and package not in sys.stdlib_module_names:
            return f"{text} ({frame.f_code.co_filename}, line {line})"
    return text


def _import_path(path: Path) -> ModuleType:
    # Use a generated name. The file's own name, such as `queue.py`, could shadow another package.
    name = f"sentrio_module_{zlib.crc32(bytes(path)):08x}"
    for loaded in [each for each in sys.modules if each.partition(".")[0] == name]:
        del sys.modules[loaded]
    file = path / "__init__.py" if path.is_dir() else path
    spec = spec_from_file_location(name, file)
    if spec is None:
        raise ImportError("the name of a Python file must end in .py")
    code = sys.modules[name] = module_from_spec(spec)
    # Compile the source directly. Cached bytecode would hide an edit made within the same second.
    exec(compile(file.read_bytes(), file, "exec", dont_inherit=True), vars(code))
    return code
