"""Fills the gaps between the loaded objects, so that a forked process puts its new objects on pages of its own.

Python reuses the place of a freed object first. After the imports, a few thousand such places are scattered over the
shared pages, and each small object that lands in one makes its process copy a whole page.
"""

import ctypes

_SIZES = range(16, 513, 16)  # the size classes of Python's allocator for small objects
_HEADER_BYTES = 16  # in case this Python uses the allocator of the C library
_FRESH_RUN = 16
"""This many adjacent blocks in a row indicate that the allocator has reached unused memory."""
_MAX_BLOCKS = 2000  # of each size, which limits the waste


def fill() -> None:
    """Allocate the free blocks between small objects, and never release them."""
    allocate = ctypes.PYFUNCTYPE(ctypes.c_void_p, ctypes.c_size_t)(("PyObject_Malloc", ctypes.pythonapi))
    for size in _SIZES:
        previous = adjacent = 0
        for _ in range(_MAX_BLOCKS):
            address = allocate(size) or 0
            adjacent = adjacent + 1 if 0 < address - previous <= size + _HEADER_BYTES else 0
            if adjacent == _FRESH_RUN:
                break
            previous = address
