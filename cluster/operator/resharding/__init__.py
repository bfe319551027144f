"""Moves slots between masters, and repairs them: `reshard`, `rebalance` and `fix`.

Pure functions decide what to do: :mod:`.planning` chooses the slots that move, and :mod:`.repair`
the steps that repair a slot. The executors :mod:`.mover` and :mod:`.fixing` carry that out.

A slot moves in steps whose order loses no data, wherever the move is interrupted: SETSLOT IMPORTING
on the target, MIGRATING on the source, the keys, then NODE on the target, on the source and on all
other masters. Each executor reads the current state before it acts, so a second run completes an
interrupted first one.
"""
