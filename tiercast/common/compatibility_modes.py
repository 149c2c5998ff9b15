"""Names the compatibility modes that responses announce. `coordinator.host.compatibility` implements them."""

from typing import Final

HEADER: Final = "Tiercast-Compat"
MODE: Final = "0.1"
MODE_0_2: Final = "0.2"
OFF: Final = ""
MODES: Final = (MODE, MODE_0_2, OFF)
"""The modes that change the behaviour of commands and servers. Each mode includes the following ones."""


def oldest(*modes: str) -> str:
    """Return the mode that includes all of `modes`. An unknown value counts as `OFF`."""
    for mode in MODES:
        if mode in modes:
            return mode
    return OFF
