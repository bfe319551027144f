"""The processor time of a whole `sentrio up` per operation, beside Redis (`./run bench cost`).

- :mod:`.operation`: how an operation is declared.
- :mod:`.catalogue`: the operations and their data.
- :mod:`.deployments`: starts the servers of each side, and reads their processor time.
- :mod:`.trials`: lets the sides take turns at an operation.
- :mod:`.comparison`: makes the tables.
"""
