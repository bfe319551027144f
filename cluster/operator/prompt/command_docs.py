"""Turns the reply to COMMAND DOCS into help for the prompt."""

from __future__ import annotations

from typing import TypedDict

from sentrio.node.client.codec import Reply, parse_pairs


class CommandHelp(TypedDict):
    """The help for one command.

    ``syntax`` lists the arguments, and ``keywords`` are the arguments that are typed literally.
    """

    summary: str
    complexity: str
    syntax: str
    keywords: list[str]


def read_command_docs(reply: Reply) -> dict[str, CommandHelp]:
    """Return the help for each command and subcommand, by names such as `CONFIG GET`."""
    found: dict[str, CommandHelp] = {}
    for name, fields in parse_pairs(reply).items():
        docs = parse_pairs(fields)
        keywords: list[str] = []
        found[name.upper().replace("|", " ")] = CommandHelp(
            summary=docs.get("summary", ""),
            complexity=docs.get("complexity", ""),
            syntax=" ".join(_format_argument(each, keywords) for each in docs.get("arguments", [])),
            keywords=sorted(set(keywords)),
        )
        found |= read_command_docs(docs.get("subcommands", []))
    return found


def _format_argument(reply: Reply, keywords: list[str]) -> str:
    """Return an argument as Redis's documentation writes it, and add its tokens to ``keywords``."""
    argument = parse_pairs(reply)
    kind, token, flags = argument["type"], argument.get("token", ""), argument.get("flags", [])
    keywords += [token] if token else []
    parts = [_format_argument(each, keywords) for each in argument.get("arguments", [])]
    if kind == "oneof":
        value = " | ".join(parts)
        value = value if b"optional" in flags and not token else f"<{value}>"
    elif kind == "block":
        value = " ".join(parts)
    else:
        value = "" if kind == "pure-token" else argument.get("display_text", argument["name"])
    text = f"{token} {value}".strip()
    if b"multiple" in flags:
        text += f" [{text if b'multiple_token' in flags else value} ...]"
    return f"[{text}]" if b"optional" in flags else text
