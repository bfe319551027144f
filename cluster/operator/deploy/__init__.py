"""`sentrio deploy`: writes a folder for each host of a production cluster. It touches no host.

:mod:`.plan` decides what runs where, and with how much memory. :mod:`.services` turns a host's part
of the plan into processes with their config files, which :mod:`.systemd` or :mod:`.compose` run,
and which the script of :mod:`.installer` puts in place. :mod:`.folder` writes all of that, and
:mod:`.command` is the command line.

No file says which node is a master. Every host runs `sentrio cluster form` when it starts, which
creates the cluster, or fits the host's nodes into the one that exists.
"""
