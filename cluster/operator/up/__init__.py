"""`sentrio up` and `sentrio down`: a whole cluster on this machine.

Each cluster has a supervisor, a process without a terminal. :mod:`.command` has the command lines.
:mod:`.options` makes a plan of the options and of what is in the cluster's folder. Other programs
use the plan, the folder and the control socket, too, so these are in `deployment/local/`.

**Processes and control.** :mod:`.launch` starts the supervisor, after :mod:`.ports` has claimed all
ports. :mod:`.supervisor` starts and stops the nodes and sentinels (:mod:`.processes`,
:mod:`.sentinels`), forms the cluster (:mod:`.formation`, by the same code as `sentrio cluster
create`), and detects when it is ready (:mod:`.readiness`). It answers :mod:`.requests` on the
control socket.

**Display.** :mod:`.foreground` is what `sentrio up` does in its terminal: it shows the supervisor's
events, and stops the cluster on exit. In a terminal it shows the live view of `sentrio top`.
"""
