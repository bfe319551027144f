"""Extend Sentrio in Python, with commands, data types, directives, timers and observers of keys.

`sentrio node --loadmodule greeting.py` loads a file such as this::

    from sentrio.modules import Context, Module

    module = Module("greeting")

    @module.command("greeting.say")
    def say(ctx: Context, name: str) -> str:
        return f"Hello, {name}"

See `docs/how-to/modules.md` and `docs/reference/module-api.md`.
"""

from sentrio.node.module_api import *  # noqa: F403
from sentrio.node.module_api import __all__ as __all__  # noqa: PLC0414
