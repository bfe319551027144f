"""The Python API reference, from the signatures and docstrings of `sentrio.testing`."""

from __future__ import annotations

import inspect
import re
import textwrap
from collections.abc import Callable, Iterator
from typing import Any, Final

from sentrio import testing
from sentrio.testing import plugin
from sentrio.testing.group import ServerGroup
from sentrio.testing.target import FaultTarget

NAME: Final = "reference/python-api.md"

_INTRODUCTION: Final = """\
# Python API

<!-- Written by `python -m docgen.pages` from the docstrings in sentrio/testing. -->

Applications talk to Sentrio through any Redis client. This page covers `sentrio.testing`, which
starts servers and injects faults into them. The [module API](module-api.md) has its own page.
For an introduction, see
[Test your application](../how-to/testing.md).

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
    "Faults": (FaultTarget, testing.Outage, testing.Proxy, testing.ProxiedPort),
    "Processes": (
        *(testing.ServerProcess, testing.ClusterNode),
        *(testing.SentinelProcess, testing.RouterProcess),
    ),
    "Exceptions": (
        testing.StartFailed,
        testing.NotHealthy,
        testing.ConditionNotMet,
        testing.Unsupported,
    ),
}
_DOCUMENTED: Final = {each.__name__ for classes in _CLASSES.values() for each in classes}
_MAX_SIGNATURE_COLUMNS: Final = 88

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
    text = _EXAMPLE.sub(
        lambda code: f"```python\n{textwrap.dedent(code[1]).strip()}\n```\n\n", text
    )
    return text.strip()


def _format_parameters(signature: inspect.Signature) -> Iterator[str]:
    """Yield the parameters as they are written in the source, without `self`."""
    has_star = False
    for parameter in signature.parameters.values():
        if parameter.kind is parameter.KEYWORD_ONLY and not has_star:
            yield "*"
        has_star |= parameter.kind in (parameter.KEYWORD_ONLY, parameter.VAR_POSITIONAL)
        if parameter.name != "self":
            text = str(parameter).replace(repr(parameter.annotation), str(parameter.annotation), 1)
            # These defaults contain the path of the interpreter.
            for name in ("NODE", "SENTINEL", "ROUTER"):
                text = text.replace(repr(getattr(testing, name)), name)
            yield text


def _format_signature(name: str, function: Callable[..., Any]) -> str:
    signature = inspect.signature(function)
    parameters = list(_format_parameters(signature))
    result = "" if inspect.isclass(function) else f" -> {signature.return_annotation}"
    text = f"{name}({', '.join(parameters)}){result}"
    if len(text) > _MAX_SIGNATURE_COLUMNS:
        text = f"{name}(\n" + "".join(f"    {each},\n" for each in parameters) + f"){result}"
    return f"```python\n{text}\n```"


def _describe_class(cls: type) -> Iterator[str]:
    """Yield the blocks of a class's section. Inherited members are in the base's section."""
    yield f"### {cls.__name__}"
    if not issubclass(cls, Exception) and not inspect.isabstract(cls):
        yield _format_signature(cls.__name__, cls)
    yield _format_docstring(cls)
    if bases := [_link(base.__name__) for base in cls.__mro__[1:] if base.__name__ in _DOCUMENTED]:
        yield f"Inherits from {' and '.join(bases)}."
    for name, member in vars(cls).items():
        if name.startswith("_") or not member.__doc__:
            continue
        if isinstance(member, property):
            assert member.fget is not None
            code = f"```python\n{name}: {member.fget.__annotations__['return']}\n```"
        elif inspect.isroutine(member):
            code = _format_signature(name, getattr(cls, name))
        else:
            continue
        yield from (f"#### {cls.__name__}.{name}", code, _format_docstring(member))


def write() -> str:
    """Return the whole page."""
    blocks = [_INTRODUCTION]
    for name, fixture in vars(plugin).items():
        if name.startswith(("sentrio_", "start_sentrio_")):
            blocks += [f"### {name}", _format_docstring(fixture)]
    for title, classes in _CLASSES.items():
        blocks += [f"## {title}", *(block for cls in classes for block in _describe_class(cls))]
    blocks.append("## Functions")
    for name in testing.__all__:
        if inspect.isfunction(function := getattr(testing, name)):
            signature = _format_signature(name, function)
            blocks += [f"### {name}", signature, _format_docstring(function)]
    blocks.append(_CONSTANTS)
    return "\n\n".join(block.rstrip("\n") for block in blocks) + "\n"
