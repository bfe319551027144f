"""The arguments with which tests build a vector index without a server."""

from __future__ import annotations

from sentrio.node.module_api import Arguments
from sentrio.node.modules.search.vectors.options import VectorOptions, parse_vector_options


def parse(text: str) -> VectorOptions:
    return parse_vector_options(Arguments(text.encode().split(), 0))


def ignore_cost(_ns: int) -> None:
    pass
