"""Chooses the name and the address of the first server if `tiercast server init` is not given them."""

import re
from collections.abc import Sequence

from tiercast import errors
from tiercast.common import limits, wording

LOOPBACK = "127.0.0.1"


def name(host_name: str) -> str:
    """Return a valid server name that is as close as possible to the first part of the host name."""
    word = re.sub(r"[^a-z0-9_-]+", "-", host_name.partition(".")[0].lower()).strip("-")
    return (word if word[:1].isalpha() else f"server-{word}")[: limits.NAME_CHARACTERS].rstrip("-")


def address(addresses: Sequence[str]) -> str:
    """Return the only one of the machine's addresses, or the loopback address if the machine has no other. Raises
    `UsageError` if there are several.
    """
    if len(addresses) > 1:
        raise errors.UsageError(
            f"this machine has several addresses: {wording.listing(addresses)}",
            hint=f"choose the one at which the other servers reach this machine, as in --address {addresses[0]}",
        )
    return addresses[0] if addresses else LOOPBACK
