"""Defines the state of a standby group, as the coordinator and the server agents report it."""

import msgspec

NO_ACTIVE, UNPROTECTED, UNKNOWN, PROTECTED = "no_active", "unprotected", "unknown", "protected"
WORST_FIRST = (NO_ACTIVE, UNPROTECTED, UNKNOWN, PROTECTED)


class Group(msgspec.Struct, frozen=True):
    """The state of one standby group, or of one role with `standby_on`."""

    group: str
    state: str
    """`protected` if a synced standby could take over, `unprotected` if none could, `no_active` if no instance is
    active, and `unknown` if the group's servers cannot be reached.
    """
    reason: str = ""
    """Why the group is not protected."""
    site: str = ""
    """The site of the instances. It is empty if they are on several sites."""
    active: str = ""
    """The role of the active instance. If the state is `unknown`, this is the last known one."""
    active_server: str = ""
    voters: tuple[str, ...] = ()
    """The servers that vote on which instance is active."""
    coordinator_votes: bool = False

    @property
    def label(self) -> str:
        """Return the state as users read it."""
        return "no active instance" if self.state == NO_ACTIVE else self.state

    @property
    def voter_names(self) -> str:
        return ", ".join((*self.voters, *(["coordinator"] if self.coordinator_votes else [])))

    @property
    def summary(self) -> str:
        """Return the state, its reason, the active instance and the voters in one line."""
        active = f"; {self.active} on {self.active_server} is active" if self.state in {PROTECTED, UNPROTECTED} else ""
        return f"{self.label}{self.reason and f' ({self.reason})'}{active}; voters: {self.voter_names}"


def sort_key(group: Group) -> tuple[int, str]:
    """Return a sort key that puts the groups with the worst state first."""
    return WORST_FIRST.index(group.state), group.group
