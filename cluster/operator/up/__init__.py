"""`sentrio up` and `sentrio down`: a whole cluster on this machine.

Each cluster has a supervisor, a process without a terminal. :mod:`.command` has the command lines.
:mod:`.options` builds a plan from the options and the contents of the cluster's folder. The code
for the plan, the folder and the control socket is in `model/local/`, because other programs
use it too.

**Processes and control.** :mod:`.launch` starts the supervisor, after :mod:`.ports` has claimed all
ports. :mod:`.supervisor` starts and stops the nodes and sentinels (:mod:`.processes`,
:mod:`.sentinels`), forms the cluster (:mod:`.formation`, by the same code as `sentrio cluster
create`), and detects when it is ready (:mod:`.readiness`). It answers :mod:`.requests` on the
control socket. :mod:`.relocation` deals with a folder that is moved or copied.

**Display.** :mod:`.foreground` is the part of `sentrio up` that stays in the terminal. It shows the
supervisor's events, and stops the cluster on exit. In an interactive terminal, it shows the live
view of `sentrio top`. It also runs the :mod:`.background_job` of `./run`.

Restarts
========

For a machine that you leave alone, use `sentrio up --restart`, which starts every process again
that dies. The delay is one second, and doubles up to 30 seconds while the process keeps dying
within a minute. A process that you kill through `top`, the console or the control socket stays
down. The archiver is started again even without that option. `sentrio up --unset restart` drops the
option. A node whose folder was deleted starts empty, and joins the cluster again once a replica has
taken over. Such a sentinel starts without its votes.

`sentrio restart` restarts a running cluster one process at a time: the sentinels, the replicas, the
masters, and then the router. Each master hands its role over first. Clients that reconnect notice
only a delay: subscribers are disconnected when a master stops, and the old router closes its
connections between requests, up to `router-drain-timeout` after the command has ended. If the
folder was renamed, the router stops before it starts again, and refuses connections meanwhile. The
servers read their included files again.

The command refuses to begin unless the cluster is ready, and stops if it does not become ready
after a step. After Ctrl-C, one more process may be restarted, and none stays down. To change
options, or for a build with another protocol version, use `sentrio down` and `sentrio up`.

Moving and copying
==================

You can move or copy the folder of a stopped cluster, and rename that of a running one. At the next
start, the remembered paths follow:

A path in the options                   After a move                In a copy
--------------------------------------  --------------------------  --------------------------------
Inside the folder                       Moves with it               Leads into the copy

Outside, and only read, as with         Stays, unless the file has  The same
`--include`                             moved with the folder

Outside, and written, as with           The same                    Is refused until you give the
`--archive` or `--aclfile`                                          option again, or drop it with
                                                                    `--unset`

A copy has the ports of the original, so only one of them can run on a machine. To run both, restore
a backup into a new folder.

Resizing
========

`sentrio up --shards 4` adds or removes shards while clients are served. Shrinking drains the nodes
with the highest ports and deletes their folders. It is refused while a process is down, or if the
data would exceed `maxmemory`.

An interrupted resize resumes at the next start, and so does an interrupted first start. After a
failed resize, the cluster is not ready until you repeat it successfully. No folder is deleted while
a shard waits for its nodes, or a slot for its keys.

If a node fails to start, everything is stopped. After a minute without progress, the command also
fails, but leaves the cluster running for you to investigate. `sentrio down` kills a node that has
neither exited nor saved anything for 20 seconds.
"""
