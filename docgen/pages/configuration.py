"""The page of configuration, from the declarations of the directives."""

from __future__ import annotations

import textwrap
from typing import Final

from docgen.pages.markdown import format_table
from sentrio.node.bundle import BUNDLED_MODULES
from sentrio.node.config import directives, ignored, make_config
from sentrio.node.config.directive import Directive, Memory
from sentrio.node.config.syntax import format_memory

NAME: Final = "reference/configuration.md"

_BUNDLED: Final = [each for module in BUNDLED_MODULES for each in module._declared.directives]
_INTRODUCTION: Final = """\
# Configuration

<!-- Written by `python -m docgen.pages` from the declarations in node/config. -->

`sentrio node [/path/to/sentrio.conf] [--DIRECTIVE VALUE ...] [-]` takes the same arguments as
`redis-server`: an optional file in redis.conf syntax, options that are treated as extra lines at
the end of that file, and `-` to read more lines from standard input. Later lines override earlier
ones.

## Syntax

- Each line holds one directive: a case-insensitive name followed by its arguments, separated by
  spaces or tabs. Blank lines and lines that start with `#` are ignored.
- Save config files and ACL files as UTF-8, with any line ending, and with or without a byte order
  mark. UTF-16 is refused.
- Arguments can be quoted. Double quotes support the escapes `\\n \\r \\t \\a \\b \\xHH \\" \\\\`,
  and single quotes only `\\'`.
- A size is a number of bytes with an optional, case-insensitive unit: `1k` is 1000 and `1kb` is
  1024, and likewise for `m`, `mb`, `g` and `gb`.
- `include path` reads another file at that point. Relative paths start from the working directory.
  From the first name that does not exist as written, the path is a shell pattern, and reads all
  matching files in name order. Only a pattern with `*` or `?` may match nothing.
- `rename-command NAME NEWNAME` renames a command. Renaming it to `""` removes it.
- On the command line, an argument that starts with `--` begins a new directive, unless the previous
  one still needs a value: `--port 6380 --save "" --bind 127.0.0.1 ::1`.

An invalid line stops the start with an error that gives the file, the line and the reason. Words
that may be passwords are left out.

## Changing settings at runtime

`CONFIG GET pattern ...` returns current values. `CONFIG SET name value ...` changes one or more,
and changes none if any is rejected. `CONFIG REWRITE` saves them to the file: it keeps comments and
line order, replaces lines whose values have changed, and appends values that differ from the
default.

In the tables below, the *Scope* column marks a directive as *fixed* if CONFIG SET cannot change it,
and as *protected* if that also needs `enable-protected-configs`. CONFIG GET returns a *hidden*
directive only when you ask for it by its full name.

## Scopes

In a managed cluster, the *Scope* column shows which servers a directive governs.

| Scope | Governs | CONFIG SET through a [router](router.md#configuration) |
| --- | --- | --- |
| cluster | All routers and nodes | Survives restarts |
| nodes | All nodes | Survives restarts |
| node | Each node by itself | Reaches the running nodes, and lasts until they restart |
| files | Where a node stores its data | Is refused, as is CONFIG GET with several shards |
| endpoint | The server that clients connect to. `sentrio up` passes it to the router | Is refused |
| process | Each process by itself | Is refused |

"""

_IGNORED: Final = """\
## Accepted without effect

These Redis and Valkey directives have no effect in Sentrio. They are still validated, returned by
CONFIG GET and written by CONFIG REWRITE, so existing config files and tools keep working. At
startup, the server logs a warning for each one that is not at its default.

"""


def _default(directive: Directive) -> str:
    if isinstance(directive, Memory) and isinstance(directive.default, int):
        text = format_memory(directive.default)
    else:
        text = directive.write(directive.default)
    return f"`{text}`" if text else '`""`'


def _row(directive: Directive) -> tuple[str, ...]:
    names = "<br>".join(f"`{name}`" for name in (directive.name, *directive.aliases))
    bounds = directive.bounds()
    kind = directive.kind + (f": {bounds}" if bounds else "")
    marks = [directive.scope.value]
    if directive.protected:
        marks.append("protected")
    elif not directive.mutable:
        marks.append("fixed")
    if directive.hidden:
        marks.append("hidden")
    return names, kind, _default(directive), ", ".join(marks), directive.help


def _table(title: str, section: list[Directive]) -> str:
    head = ("Name", "Type", "Default", "Scope", "Meaning")
    return f"### {title}\n\n{format_table(head, map(_row, section))}\n"


def write() -> str:
    """Return the whole page."""
    parts = [_INTRODUCTION, "## Directives\n\n"]
    parts += [_table(title, section) for title, section in directives.SECTIONS]
    parts.append(_table("Bundled modules", _BUNDLED))
    parts.append(_IGNORED)
    names = sorted(f"`{each.name}`" for _, section in ignored.SECTIONS for each in section)
    parts.append(textwrap.fill(", ".join(names), 120, break_on_hyphens=False))
    return "".join(parts).rstrip("\n") + "\n"


def write_names() -> str:
    """Return the names that the Helm chart accepts as directives, one on each line."""
    declared = (*make_config().directives(), *_BUNDLED)
    names = (name for each in declared for name in (each.name, *each.aliases))
    return "".join(f"{name}\n" for name in sorted(names))
