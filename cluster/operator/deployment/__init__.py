"""A running deployment, as all of the operator's programs see it.

No node holds the state of the whole cluster: each has its own view. So a :mod:`.pool` asks *every*
node, and puts their views side by side in a :mod:`.topology`. :mod:`.diagnosis` finds the problems
in it, and :mod:`.sentinels` compares it with what a sentinel sees.

:mod:`.local` describes a deployment that `sentrio up` runs on this machine.
"""
