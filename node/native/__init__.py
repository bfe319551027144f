"""The C extensions. Each has a fallback in Python, see :mod:`sentrio.node.system.compilation`."""
