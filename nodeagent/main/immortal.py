"""Makes the loaded objects immortal, so that using them does not write to their memory pages.

Python does not count the references to an immortal object (PEP 683), and never frees it. A page that holds only such
objects stays shared between forked processes. `PyUnstable_SetImmortal` accepts neither strings nor objects with several
references, so this module writes the header of an immortal object itself.
"""

import ctypes
import gc
import sys
import types

_IMMORTAL_HEADER = 3 << 30 | 1 << 48  # _Py_IMMORTAL_INITIAL_REFCNT and _Py_IMMORTAL_FLAGS
_ADDRESS_LIMIT = 2**62
_BATCH = 512


def is_supported() -> bool:
    """Return whether this is the 64-bit, little-endian build of Python 3.15 with the GIL, which a release carries.
    The header has another layout in other builds.
    """
    return sys.version_info[:2] == (3, 15) and sys.maxsize > 2**32 and sys.byteorder == "little" and not sys.abiflags


def mark_all() -> None:
    """Make all objects immortal that the garbage collector can reach, if this Python supports that. Call the function
    before `gc.freeze`, and only while no object is waiting for its destructor.
    """
    if not is_supported():
        return
    # The header is the first word of an object. A call through ctypes for each would more than double the time.
    words = memoryview((ctypes.c_char * _ADDRESS_LIMIT).from_address(0)).cast("B").cast("q")
    is_immortal = sys._is_immortal  # noqa: SLF001 documented despite its name
    pending = gc.get_objects()
    while pending:
        batch = {id(item): item for item in pending[-_BATCH:] if not is_immortal(item) and item is not pending}
        del pending[-_BATCH:]
        pending += gc.get_referents(*batch.values())
        for address, item in batch.items():
            words[address // 8] = _IMMORTAL_HEADER
            if type(item) is types.CodeType:  # the collector does not look into code, or at keys that are strings
                pending += (item.co_consts, item.co_names, item.co_name, item.co_qualname, item.co_filename)
            elif type(item) is dict:
                pending += item
