"""A router of several processes (`router-workers`).

Each process is a complete router. The *main process* owns the address: it listens, announces the
router, serves the metrics and takes the signals. It passes each new connection to a *worker*, and
sees none of the requests.

- :mod:`.table`: what the processes share from the start, and how many there may be.
- :mod:`.spawner`: the process from which the workers are forked.
- :mod:`.siblings` and :mod:`.link`: calls between the processes.
- :mod:`.main` and :mod:`.worker`: the two roles.
"""
