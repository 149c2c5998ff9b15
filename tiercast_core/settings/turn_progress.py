"""Says how far the replicas of a program have come with their turns."""

from collections.abc import Collection

from tiercast.api import readers
from tiercast.common import wording


def describe(listed: Collection[readers.Reader]) -> str:
    """Return an empty text unless a replica awaits its turn."""
    queued = set(map(_identify, (one for one in listed if one.awaits_turn and one.state == readers.WAITING)))
    replicas = [one for one in listed if _identify(one) in queued and one.state in {readers.CURRENT, readers.WAITING}]
    if not replicas:
        return ""
    done = sum(one.state == readers.CURRENT for one in replicas)
    text = f"{done} of {wording.count(len(replicas), 'replica')} done"
    active = (one for one in replicas if one.state == readers.WAITING and not (one.awaits_turn or one.postponed))
    holders = list(map(_name, active))
    if not done and len(holders) > 1:  # only one goes first, so the others have not asked for their turns yet
        return text
    return f"{text}, {wording.listing(holders)} {'has' if len(holders) == 1 else 'have'} the turn" if holders else text


def _identify(one: readers.Reader) -> tuple[str, ...]:
    """The roles of one set have different names, so all roles of a site that read the folder count together."""
    return (one.prefix, one.site) if one.role else (one.prefix, one.account, one.program)


def _name(one: readers.Reader) -> str:
    return wording.escape_line_breaks(one.role or f"{one.program} on {one.host} (pid {one.pid})")
