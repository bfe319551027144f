"""`sentrio top`: a live view of a cluster, or of a master with its replicas, and of its sentinels.

It shows the surveys of an :mod:`..observer`. :mod:`.table` decides what fits into a terminal's
width, :mod:`.app` is the interactive view, and :mod:`.panels` has its other pages. The view runs on
asyncio and the observer on trio; :mod:`.guest` runs both in one thread.

:mod:`.command` has the command lines. `sentrio status` prints a :mod:`.summary` of one survey.
"""
