"""Translates between the failover records on which voters agree and the simpler failover decisions that release
0.2.0 uses. This module does no I/O and has no state.
"""

from collections.abc import Mapping

from coordinator import names
from coordinator.config import standby
from coordinator.propagation.failover import holders, records, succession
from coordinator.propagation.protocol import activity


def to_legacy_decisions(
    own: records.Report,
    server: names.ServerName,
    states: Mapping[names.RoleName, str],
    heard: records.Stamp | None,
) -> tuple[activity.ModeDecision, ...]:
    """Convert the coordinator's failover report `own` into the decisions that a server of release 0.2.0
    understands. `heard` is the timestamp of that server's last response.
    """
    record, result = own.vote.record, []
    holder, lease_s = record.member(record.holder), record.settings.lease_s
    for instance in record.instances:
        if instance.server != server:
            continue
        mode = succession.mode(record, instance, states.get(instance.role, ""))
        if mode == activity.STANDBY and holder is not None:
            result.append(activity.ModeDecision(instance.role, mode, holder.address))
        elif mode != activity.ACTIVE:
            result.append(activity.ModeDecision(instance.role, mode))
        elif heard is not None and own.backs == heard and not record.is_voted_by_site_servers:
            result.append(
                activity.ModeDecision(instance.role, mode, "", 0.0 if lease_s == records.INDEFINITE else lease_s)
            )
        else:
            result.append(activity.ModeDecision(instance.role, ""))
    return tuple(result)


def report(
    record: records.Record,
    server: names.ServerName,
    boot: int,
    sent: tuple[activity.ModeDecision, ...],
    answer: activity.Answer,
) -> records.Report:
    """Convert a response in the format of release 0.2.0 into a failover report about `record`. The result is the
    report that a newer server would have sent.
    """
    roles = {decision.role for decision in sent}
    has_lease = any(decision.mode == activity.ACTIVE for decision in sent)
    # The voters change only while the holder has its lease, which a downgraded server cannot get from them. A holder
    # that has stopped needs none.
    has_lease |= record.is_voted_by_site_servers and any(
        standby.Instance(server, status.role) == record.holder and status.mode == activity.STOPPED
        for status in answer.roles
    )
    return records.Report(
        records.Vote(record),
        (boot, answer.at_s),
        tuple(status for status in answer.roles if status.role in roles),
        current=True,
        hears=() if record.is_voted_by_site_servers else (server, records.COORDINATOR),
        lease_left_s=record.settings.lease_s if has_lease else 0.0,
    )


def resume_vote(name: str, vote: records.Vote | None, holder: standby.Instance | None) -> records.Vote:
    """Return the Paxos state with which a coordinator resumes a failover set at startup.

    The store has two entries for the set: the Paxos state (`vote`), and the lease holder in the format of release
    0.2.0 (`holder`). A coordinator of release 0.2.0 updates only `holder`. If the two entries name different
    holders, such a coordinator has run a failover and `vote` is out of date. The set then starts from scratch, with
    whichever instance is found to be active.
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
