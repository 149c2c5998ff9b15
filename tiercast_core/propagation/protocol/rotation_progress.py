"""The report with which the servers of a site coordinate the rotation of a secret, or a new address or port."""

from collections.abc import Mapping

import msgspec

from tiercast_core import names

CallSide = tuple[names.RoleName, str, str]
"""A caller or a callee, a reference such as `port:shop`, and the value of that reference. Roles are given
by identity.
"""


class Progress(msgspec.Struct, frozen=True, array_like=True):
    """What a server tells the other users of its secrets."""

    running: Mapping[names.RoleName, tuple[str, ...]] = {}
    """The pins of the secrets with which each role is running."""
    wanted: tuple[str, ...] = ()
    """The pins in the revision that the server should run."""
    has_failed: bool = False
    """Whether a role has failed with the revision that the server runs."""
    is_behind: bool = False
    """Whether the server has yet to receive the document of its revision. The requesting server also sets the field if
    its own target is newer.
    """
    reason: str = ""
    """Why the wanted revision has not started (`restarts.Reason`), or an empty string."""
    lacks: str = ""
    may_be_busy: bool = False
    """Whether a program with `restart_when` has yet to agree to the restart."""
    invites: bool = False
    """Whether the server waits only for its partners. They then treat their own windows as open."""
    calls: frozenset[CallSide] = frozenset()
    """The sides of calls between applications that run on the server, and that keep their value in their
    next revision.
    """
    is_active: Mapping[names.RoleName, bool] = {}
    """For each healthy instance of a standby set, whether it is the active one."""
