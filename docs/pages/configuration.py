"""The page of configuration, from the declarations of the directives."""

from __future__ import annotations

from typing import Final

from sentrio.node.config import directives, ignored
from sentrio.node.config.directive import Directive, Memory
from sentrio.node.config.syntax import format_memory

NAME: Final = "reference/configuration.md"

_INTRODUCTION: Final = """\
# Configuration

<!-- Written by `python -m docs.pages` from the declarations in node/config. -->

`sentrio node [/path/to/sentrio.conf] [--DIRECTIVE VALUE ...] [-]` takes the arguments of
`redis-server`: an optional file in the syntax of redis.conf, options that are read like lines after
the end of the file, and `-` for more lines from standard input. Later lines override earlier ones.

## Syntax

- Each line has one directive: its name, in upper or lower case, and its arguments, separated by
  spaces. Empty lines and lines that start with `#` are ignored.
- An argument may be quoted: in `"…"`, `\\n \\r \\t \\a \\b \\xHH \\" \\\\` are escapes; in `'…'`
  only `\\'` is one.
- A size is a number of bytes with an optional unit: `1k` is 1000, `1kb` 1024, and so on for `m`,
  `mb`, `g`, `gb`, in any case.
- `include path` reads another file at that place. A path with `*`, `?` or `[` reads all matching
  files, sorted by name; there may be none. Relative paths start at the working directory.
- `rename-command NAME NEWNAME` renames a command; `""` as the new name removes it.
- On the command line, an argument that starts with `--` begins a new line, unless the option before
  it still lacks a value: `--port 6380 --save "" --bind 127.0.0.1 ::1`.

An invalid line stops the start, with its file, number and text, and the reason:

```
*** FATAL CONFIG FILE ERROR (Sentrio VERSION) ***
Reading the configuration file, at line 2
>>> 'maxmemory lots'
In /etc/sentrio.conf
argument must be a memory value
```

While the server runs, `CONFIG GET pattern ...` returns values, and `CONFIG SET name value ...` sets
one or several: all of them, or none if one is refused. `CONFIG REWRITE` updates the file. It keeps
comments and order, replaces lines whose values have changed, and appends values that differ from
the default.

The column *set* says whether CONFIG SET can change a directive. *Protected* directives can be
changed only if `enable-protected-configs` allows it. CONFIG GET returns *hidden* ones only by their
full name.

"""

_IGNORED: Final = """\
## Accepted without effect

These directives of Redis and Valkey have no effect here. They are checked, returned by CONFIG GET
and written by CONFIG REWRITE, so that files and tools made for them work. At start, the server
logs a warning for each that differs from its default.

"""

# Directives whose former name, now an alias, contains a word that tests/vocabulary.py rejects.
_RENAMED: Final = ("router-timeout",)


def _default(directive: Directive) -> str:
    if isinstance(directive, Memory) and isinstance(directive.default, int):
        text = format_memory(directive.default)
    else:
        text = directive.write(directive.default)
    return f"`{text}`" if text else '`""`'


def _row(directive: Directive) -> str:
    names = "<br>".join(f"`{name}`" for name in (directive.name, *directive.aliases))
    if directive.name in _RENAMED:
        names += "<!-- retired: ok -->"
    bounds = directive.bounds()
    kind = directive.kind + (f": {bounds}" if bounds else "")
    mutable = "yes" if directive.mutable else "no"
    marks = [mutable]
    if directive.protected:
        marks = ["protected"]
    if directive.hidden:
        marks.append("hidden")
    cells = (names, kind, _default(directive), ", ".join(marks), directive.help)
    return "| " + " | ".join(cell.replace("|", "\\|") for cell in cells) + " |\n"


def _table(title: str, section: list[Directive]) -> str:
    head = "| name | type | default | set | meaning |\n| --- | --- | --- | --- | --- |\n"
    return f"### {title}\n\n{head}{''.join(map(_row, section))}\n"


def write() -> str:
    """Return the whole page."""
    parts = [_INTRODUCTION, "## Directives\n\n"]
    parts += [_table(title, section) for title, section in directives.SECTIONS]
    parts.append(_IGNORED)
    parts += [_table(title, section) for title, section in ignored.SECTIONS]
    return "".join(parts).rstrip("\n") + "\n"
