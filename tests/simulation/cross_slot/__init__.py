"""The world ``cross-slot``: the state machines of transactions over several slots, alone.

Each slot holds one list. A :mod:`.shard` drives a participant, a :mod:`.router` drives
coordinators, and the :mod:`.world` has their network, the faults and the checks.
"""
