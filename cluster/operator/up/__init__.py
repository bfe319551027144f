"""`sentrio up` and `sentrio down`: a whole cluster on this machine.

Each cluster has a supervisor, a process without a terminal. :mod:`.command` has the command lines.
:mod:`.options` makes a plan of the options (:mod:`sentrio.cluster.operator.deployment.local.plan`) and of what is in the cluster's folder
(:mod:`sentrio.cluster.operator.deployment.local.folder`).

**Processes and control.** :mod:`.launch` starts the supervisor, after :mod:`.ports` has claimed all
ports. :mod:`.supervisor` starts and stops the nodes and sentinels (:mod:`.processes`,
:mod:`.sentinels`), forms the cluster (:mod:`.formation`, by the same code as `sentrio cluster
create`), and knows when it is ready (:mod:`.readiness`). Other programs talk to it over a socket in
the folder: :mod:`sentrio.cluster.operator.deployment.local.control` is the protocol, :mod:`.requests` are the requests.

**Display.** :mod:`.foreground` is what `sentrio up` does in its terminal: it shows the supervisor's
events, and stops the cluster in the end. :mod:`.watch` asks the nodes for their state,
:mod:`.status` turns the answers into the rows of a table (pure functions), and :mod:`.board` shows
them.
"""
