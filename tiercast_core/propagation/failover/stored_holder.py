"""Reconciles the two entries that the store has for a failover set. The module is pure."""

from tiercast_core.document import standby
from tiercast_core.propagation.failover import holders, records


def resume_vote(name: str, vote: records.Vote | None, holder: standby.Instance | None) -> records.Vote:
    """Return the Paxos state with which a coordinator resumes a failover set at startup.

    The store has two entries for the set: the Paxos state (`vote`), and the lease holder (`holder`). A store
    that release 0.2.0 has written last has no vote, or one that names another holder and is out of date. The set then
    starts from scratch, with whichever instance is found to be active.
    """
    preferred = () if holder is None else (holder,)
    if vote is None:
        return records.Vote(records.Record(name, synced=preferred))
    record = vote.record
    if record.holder is None or record.holder == holder:
        return vote
    era, fence = (record.era[0] + 1, records.COORDINATOR), record.fence + holders.FENCE_LEAP
    settings = records.Settings(record.settings.members, record.settings.contacts)
    return records.Vote(records.Record(name, era, settings=settings, fence=fence, synced=preferred))
