"""The worked examples of the kernel's guide, on whole simulated servers: `./run replay --help`.

- :mod:`.scenarios`: the requests, the faults, and the messages that must follow.
- :mod:`.replay`: the steps of which a scenario consists.
- :mod:`.wiretap`: records and loses messages, and :mod:`.notation` turns them into short text.
- :mod:`.cluster`: the servers.
- :mod:`.diagrams`: shows a run in the terminal, and on its page.

A replay sees only the network, and its faults are triggered by messages rather than by times. So
its diagrams depend neither on the seed nor on how the servers are organized inside.
"""
