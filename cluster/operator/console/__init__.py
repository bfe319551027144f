"""`sentrio console`: a deployment in the browser. It reaches the servers as any client does.

:mod:`.command` is the command line, and :mod:`.server` the web application. Every request passes
the :mod:`.guard`, and is handled by one of the :mod:`.pages`, which render `templates/`.

What all users share is in :mod:`.state`: one observer, the :mod:`.samples` for the charts, and the
running one of the :mod:`.jobs`. The pages that show it send nothing to the nodes, so more tabs cost
them nothing. One stream of server-sent events tells a browser when to fetch such a page again.

Everything else is requested with the rights of one of the :mod:`.accounts`: the :mod:`.keyspace`
with its :mod:`.values` and their :mod:`.analysis`, the :mod:`.prompt`, and the :mod:`.reports`.

Under `sentrio up`, the :mod:`.playground` injects faults while a :mod:`.shop` counts their cost.
"""
