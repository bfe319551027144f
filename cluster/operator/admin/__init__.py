"""`sentrio cluster`: the operator's tool, for managed and for plain clusters.

:mod:`.commands` has all of its command lines. Those that move slots or copy data are implemented in
`resharding/`, `backup/` and `archive/`, and the others here:

- :mod:`.membership` creates clusters and changes their members, as :mod:`.layout` plans.
- :mod:`.forming` makes a cluster match a list of nodes, with :mod:`.placement` and :mod:`.quorum`.
- :mod:`.inspection` checks a cluster, and :mod:`.users` applies its nodes' configured users.
- :mod:`.passwords` changes its password, and :mod:`.secret_rotation` its secret.

Each command asks every node for its view (`model/`), and shows its plan before it acts.
"""
