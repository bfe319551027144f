"""`sentrio console`: a web interface for a deployment. It connects like any other client.

:mod:`.command` is the command line, and :mod:`.server` the web application. Every request passes
the security checks in :mod:`.guard`, and is handled by one of the :mod:`.pages`, which render
`templates/`.

:mod:`.state` holds what all users share: one observer, the :mod:`.samples` for the charts, and the
running job (:mod:`.jobs`). Pages that show this state send nothing to the nodes, so more browser
tabs put no load on the nodes. One stream of server-sent events tells a browser when to reload such
a page.

All other data is requested with the rights of the logged-in user (:mod:`.accounts`). That covers
the key browser (:mod:`.keyspace`, :mod:`.values`, :mod:`.analysis`), the command :mod:`.prompt` and
the cached :mod:`.reports`.

Under `sentrio up`, the :mod:`.playground` injects faults, while a sample :mod:`.shop` counts the
orders that fail or are lost.
"""
