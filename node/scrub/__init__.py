"""The scrub, a background check that finds corrupt data while a good copy still exists.

:mod:`.component` sets the pace and keeps the findings. Its jobs verify the server's files
(:mod:`.files`), and compare a master's data with those of its replicas (:mod:`.comparison`).
"""
