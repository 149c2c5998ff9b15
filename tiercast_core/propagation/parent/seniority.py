"""Decides which of two machines keeps a server's identity, after the server's disk has been copied. Parents, the
coordinator and the voters of a standby group all apply this rule. The module does no I/O.

Invariants:

- A machine always replaces its own connection, also after a reboot.
- The order of arrival matters only between machines of equal rank.
"""

from collections.abc import Hashable

from tiercast_core.propagation.protocol import messages

RETRY_S = 30.0
"""How long a copy waits after a rejection. It takes over this soon after the original has been switched off."""
REPORTED_S = 2.5 * RETRY_S
"""How long a rejected copy is reported after its last attempt."""
REJECTED = "another machine with this server's identity is connected, so this machine counts as a copy"
"""The reason that a copy is given."""
WARNING_PREFIX = "rejected a copy of this server's disk that runs on "
"""The beginning of the warning about the original's connection."""
_BOOTS = 4


def duplicate_machine_warning(copy: messages.Claim) -> str:
    """Return the warning that names the machine of a rejected copy."""
    label = "".join(one if one.isprintable() and one != ";" else "?" for one in copy.label)
    return WARNING_PREFIX + (label or "another machine")


class IdentityArbiter:
    """Compares the claims of machines. It remembers the latest boots of each server, which tell apart two machines
    that look identical.
    """

    def __init__(self) -> None:
        self._boots: dict[Hashable, tuple[str, ...]] = {}

    def new_machine_wins(self, server: Hashable, held: messages.Claim | None, new: messages.Claim | None) -> bool:
        """Return whether the machine `new` takes the place of the connected machine `held`. Without a claim, the
        newer connection wins.
        """
        if held is None or new is None:
            return True
        if held.machine != new.machine:
            return _rank(new) > _rank(held)
        if held.boot == new.boot:
            return True
        boots = self._boots.get(server, ())
        if held.boot in boots and new.boot in boots:  # a boot that was replaced is back, so both are running
            return boots.index(new.boot) < boots.index(held.boot)
        self._boots[server] = tuple(dict.fromkeys((*boots, held.boot, new.boot)))[-_BOOTS:]
        return True


def _rank(claim: messages.Claim) -> tuple[bool, int]:
    """A machine on probation yields to the machine from which its disk came. Afterwards it is the successor."""
    return (False, -claim.moves) if claim.on_probation else (True, claim.moves)
