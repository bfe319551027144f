"""The Python API reference, from the signatures and docstrings of `sentrio.testing`."""

from __future__ import annotations

import inspect
import re
from collections.abc import Callable, Iterator
from typing import Any, Final

from docgen.pages.markdown import format_table
from sentrio import testing
from sentrio.testing import plugin
from sentrio.testing.group import ServerGroup
from sentrio.testing.target import FaultTarget

NAME: Final = "reference/python-api.md"

_INTRODUCTION: Final = """\
# Python API

<!-- Written by `python -m docgen.pages` from the docstrings in sentrio/testing. -->

This page lists what `sentrio.testing` offers to start servers and inject faults into them.
[Test your application](../how-to/testing.md) is the introduction. For the types, details and an
example of each method, use Python's help, as in `help(Cluster.failover)`.

## Fixtures

pytest finds these fixtures automatically once Sentrio is installed.
"""

_CONSTANTS: Final = """\
## Constants

`SENTRIO`, `NODE`, `SENTINEL` and `ROUTER` are the command lines that run `sentrio` and its three
servers with the current Python interpreter. Pass them wherever a `Command` is expected.
"""

_CLASSES: Final[dict[str, tuple[type, ...]]] = {
    "Deployments": (testing.Server, testing.Sentinels, testing.Cluster, testing.Shard, ServerGroup),
    "Faults": (FaultTarget, testing.Outage),
    "Processes": (testing.ServerProcess, testing.ClusterNode),
}
_DOCUMENTED: Final = {each.__name__ for classes in _CLASSES.values() for each in classes}

_ROLE: Final = re.compile(r":\w+:`\.?([^`]+)`")
_EXAMPLE: Final = re.compile(r"^Example::\n((?:\n|    .*\n?)+)", re.MULTILINE)
# A name, two or more spaces, and a text that may continue on indented lines.
_DEFINITION: Final = re.compile(r"^(\w+(?:, \w+)*)  +(.*(?:\n +\S.*)*)", re.MULTILINE)


def _link(name: str) -> str:
    return f"[`{name}`](#{name.lower()})" if name in _DOCUMENTED else f"`{name}`"


def _format_docstring(member: object) -> str:
    """Return a docstring, which uses a little reStructuredText, as Markdown."""
    text = (inspect.getdoc(member) or "").replace("``", "`")
    text = _ROLE.sub(lambda role: _link(role[1]), text)
    text = _DEFINITION.sub(lambda item: f"- `{item[1]}`: {' '.join(item[2].split())}", text)
    return _EXAMPLE.sub("", text).strip()


def _summarize(member: object) -> str:
    """Return the first paragraph of a docstring, on one line."""
    return " ".join(_format_docstring(member).partition("\n\n")[0].split())


def _format_parameters(signature: inspect.Signature) -> Iterator[str]:
    """Yield the parameters as they are written in the source, without `self` and the types."""
    has_star = False
    for parameter in signature.parameters.values():
        if parameter.kind is parameter.KEYWORD_ONLY and not has_star:
            yield "*"
        has_star |= parameter.kind in (parameter.KEYWORD_ONLY, parameter.VAR_POSITIONAL)
        if parameter.name != "self":
            text = str(parameter.replace(annotation=parameter.empty))
            # These defaults contain the path of the interpreter.
            for name in ("NODE", "SENTINEL", "ROUTER"):
                text = text.replace(repr(getattr(testing, name)), name)
            yield text


def _format_signature(name: str, function: Callable[..., Any]) -> str:
    return f"`{name}({', '.join(_format_parameters(inspect.signature(function)))})`"


def _describe_class(cls: type) -> Iterator[str]:
    """Yield the blocks of a class's section. Inherited members are in the base's section."""
    yield f"### {cls.__name__}"
    if not inspect.isabstract(cls):
        yield _format_signature(cls.__name__, cls)
    yield _format_docstring(cls)
    if bases := [_link(base.__name__) for base in cls.__mro__[1:] if base.__name__ in _DOCUMENTED]:
        yield f"It also has the members of {' and '.join(bases)}."
    rows = []
    for name, member in vars(cls).items():
        if name.startswith("_") or not member.__doc__:
            continue
        if isinstance(member, property):
            rows.append((f"`{name}`", _summarize(member)))
        elif inspect.isroutine(member):
            rows.append((_format_signature(name, getattr(cls, name)), _summarize(member)))
    if rows:
        yield format_table(("Member", "Meaning"), rows)


def write() -> str:
    """Return the whole page."""
    fixtures = [
        (f"`{name}`", _summarize(fixture))
        for name, fixture in vars(plugin).items()
        if name.startswith(("sentrio_", "start_sentrio_"))
    ]
    blocks = [_INTRODUCTION, format_table(("Fixture", "Value"), fixtures)]
    for title, classes in _CLASSES.items():
        blocks += [f"## {title}", *(block for cls in classes for block in _describe_class(cls))]
    others = [
        (f"`{name}`", _summarize(member))
        for name in testing.__all__
        if name not in _DOCUMENTED
        and (inspect.isclass(member := getattr(testing, name)) or inspect.isfunction(member))
    ]
    blocks += ["## Other classes and functions", format_table(("Name", "Meaning"), others)]
    blocks.append(_CONSTANTS)
    return "\n\n".join(block.rstrip("\n") for block in blocks) + "\n"
