"""`sentrio deploy`: writes a folder for each host of a production cluster, and installs it.

- :mod:`.plan` decides what runs where, and with how much memory.
- :mod:`.services` turns a host's part of the plan into processes and their config files.
- :mod:`.systemd` and :mod:`.compose` generate the files that run these processes.
- :mod:`.installer` provides the script that installs the files on a host.
- :mod:`.address` adds one virtual IP address for all routers, and :mod:`.balancer` spreads its
  connections over them.
- :mod:`.folder` writes the generated files, and :mod:`.rollout` installs them over ssh.
- :mod:`.settings` gives running nodes the settings of a changed plan.
- :mod:`.command` is the command line.

No file says which node is a master. Every host runs `sentrio cluster form` when it starts. That
command creates the cluster, or adds the host's nodes to the existing cluster.
"""
