"""The operator's programs, which share one model of a running deployment.

- :mod:`.up`: `sentrio up`. It forms its cluster with the tool, and shows it with `top`.
- :mod:`.tool`, :mod:`.top`, :mod:`.chaos`: `sentrio cluster`, `sentrio top` and `sentrio chaos`.
- :mod:`.cli`: the options and the output that their command lines share.
- :mod:`.deployment`: the nodes and sentinels that they work on.
"""
