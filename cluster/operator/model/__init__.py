"""The model of a running deployment that all of the operator's programs share.

No node holds the state of the whole cluster: each has its own view. So :mod:`.node_pool` queries
*every* node, and collects the views in a :mod:`.topology`. This is called a *survey*.
:mod:`.diagnosis` finds the problems in a topology, and :mod:`.sentinels` compares it with a
sentinel's view.

:mod:`.local` describes a deployment that `sentrio up` runs on this machine.
"""
