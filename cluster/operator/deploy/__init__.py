"""`sentrio deploy`: writes a folder for each host of a production cluster, and installs it.

:mod:`.plan` decides what runs where, and with how much memory. :mod:`.services` turns a host's part
of the plan into processes with their config files, which :mod:`.systemd` or :mod:`.compose` run,
and which the script of :mod:`.installer` puts in place. :mod:`.address` adds one address for
all routers. :mod:`.folder` writes all of that, :mod:`.rollout` takes it to the hosts over ssh, and
:mod:`.command` is the command line.

No file says which node is a master. Every host runs `sentrio cluster form` when it starts, which
creates the cluster, or fits the host's nodes into the one that exists.
"""
