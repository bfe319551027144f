"""`sentrio top`: a live view of a cluster, or of a master with its replicas, and of its sentinels.

- The *observer* polls the servers and has no display. :mod:`.probes` has a task for each server,
  :mod:`.sentinels` finds the sentinels and receives their events, and :mod:`.observer` combines the
  answers into one immutable :mod:`.survey` per second. :mod:`.failovers` measures failovers, and
  :mod:`.changes` describes what has changed between two surveys.
- The *display* shows surveys. :mod:`.table` decides what fits into a terminal's width, :mod:`.app`
  is the interactive view, and :mod:`.panels` has its other pages. The display runs on asyncio and
  the observer on trio; :mod:`.guest` runs both in one thread.
- :mod:`.command` is the command line, and :mod:`.actions` has what an operator can do to a node.
- `sentrio status` prints a :mod:`.summary` of one survey.
"""
