"""The command prompt: `sentrio cli`, and what it shares with the console's prompt.

Both prompts use these modules:

- :mod:`.session`: the connection, which keeps its database and transaction, and follows redirects.
- :mod:`.command_docs` and :mod:`.hints`: help and completion for the line that is being typed.
- :mod:`.precautions`: the commands to confirm first, and the lines to keep out of a history.

:mod:`.command`, :mod:`.client` and :mod:`.editor` are `sentrio cli` itself.
"""
