"""Writes all that the pages say about speed, from the run that `./run bench publish` has saved.

The results in the text are filled in from that run. Word each sentence so that it stays true
whichever server is faster in the next run.

- :mod:`.pages` assembles the page on performance, with the method of each benchmark.
- :mod:`.durable`, :mod:`.shop`, :mod:`.growth`, :mod:`.cluster` and :mod:`.features` write the
  sections, as :mod:`.blocks`.
- :mod:`.charts` draws their plots, and :mod:`.rounding` rounds their figures.
- :mod:`.excerpts` updates the headlines in the README.
"""
