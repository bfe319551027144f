"""The interface of arenas.c. Import it only if `compilation.USE_C` is true."""

def use_huge_pages() -> bool:
    """Let Python allocate objects in huge pages from now on. Return False if there are none."""
