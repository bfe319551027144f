"""A live model of a deployment: what `sentrio top`, `sentrio status` and the console show.

:mod:`.probes` has a polling task for each server, :mod:`.nodes` discovers the nodes, and
:mod:`.sentinels` finds the sentinels and receives their events. :mod:`.observer` combines the
answers into one immutable :mod:`.survey` per second. :mod:`.failovers` recognizes and times
failovers, and :mod:`.changes` describes what has changed between two surveys. :mod:`.obstacles`
finds what would make a failover fail, and :mod:`.health` derives the overall health from a survey.
:mod:`.actions` implements the operator's actions on a node. Under `sentrio up`, :mod:`.supervised`
adds the state of the processes. Nothing here displays anything.
"""
