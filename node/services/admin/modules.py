"""The MODULE command, which clients use to detect features. Loading modules is not supported."""

from __future__ import annotations

from typing import Final

from sentrio.node.engine.arguments import help_reply
from sentrio.node.engine.command import Group
from sentrio.node.engine.session import Session
from sentrio.node.protocol.resp import Reply

GROUP: Final = Group("server")
GROUP.container("module", since="4.0.0", summary="A container for module commands.")


@GROUP.command(
    "module|list",
    2,
    "admin noscript",
    since="4.0.0",
    complexity="O(1)",
    summary="Returns the loaded modules: none.",
    tips=["nondeterministic_output_order"],
)
def list_modules(ctx: Session, argv: list[bytes]) -> Reply:
    return []


@GROUP.command(
    "module|help",
    2,
    "loading stale",
    since="5.0.0",
    complexity="O(1)",
    summary="Lists the subcommands of MODULE.",
)
def describe_subcommands(ctx: Session, argv: list[bytes]) -> Reply:
    return help_reply("module", ("LIST", "    Return the loaded modules."))
