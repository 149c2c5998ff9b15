"""P1: a group loses no acknowledged write beyond the documented bound, and never has two active instances."""

from tests.simulation.chain import document
from tests.simulation.chain.records import BrokenPromiseError

SYNCED_S = 15.0  # a standby notices within 3 s that replication has stopped, and counts as synced for about 10 s more
FAILURES = {"power", "crash", "cut", "pause", "agent", "wipe", "line", "replication", "disk"}


def check_activation(records, run, writes, now):
    if records.disturbed(run.started_at - 600, site=run.site, only={"force"}):
        records.excuse("P1: `switchover --force`")
        return
    for other in records.running():
        if other is not run and other.site == run.site and other.is_active and other.serves(now):
            if other.role == run.role and other.server != run.server and _was_undeclared(records, other):
                records.excuse("P1: may start it before the old server has stopped it")
                return
            raise BrokenPromiseError("P1", f"{run.role} became active while {other.role} is active")
    writer, acknowledged = records.acknowledged.get(run.site, (None, ()))
    lost = sorted(set(acknowledged) - set(writes))
    if not lost or _is_documented(records, run, writer, lost):
        return
    raise BrokenPromiseError(
        "P1",
        f"{run.role} became active without {len(lost)} of the {len(acknowledged)} writes that {writer.role} "
        f"has acknowledged",
    )


def _is_documented(records, run, writer, lost):
    requests = records.accepted()
    later = [request.document for request in requests if request.at > writer.started_at]
    if writer.role != run.role and not all(document.roles_like(one, "db", run.site) for one in later):
        return records.excuse("P1: remove all instances of a database")
    if writer.server != run.server and _was_undeclared(records, writer):
        return records.excuse("P1: Without `stateful` or `data_directory`")
    if records.disturbed(lost[0], site=run.site, only={"image"}):
        return records.excuse("P1: an old image that still looks current")
    was_alone = any("group" not in request.document["roles"].get(run.role, {}) for request in requests)
    if was_alone and writer.server == run.server and records.disturbed(lost[0], server=run.server, only={"wipe"}):
        return records.excuse("P1: a program without a standby has only one copy")
    failures = records.disturbed(lost[0] - SYNCED_S, site=run.site, only=FAILURES)
    if not failures or writer.role == run.role or _was_planned(records, writer, failures):
        return False
    is_isolated = any(one.kind in {"cut", "pause", "agent"} for one in failures) or _has_lost_its_voters(
        records, writer, lost[0]
    )
    is_bounded = lost[-1] - lost[0] <= SYNCED_S + (longest_lease_s(requests) if is_isolated else 0)
    return is_bounded and records.excuse("P1: take over without the last writes")


def _was_undeclared(records, run):
    requests = records.accepted()
    later = sum(request.at > run.started_at for request in requests)
    return any(_is_undeclared(one, run.role) for one in requests[-later - 1 :])


def _is_undeclared(request, role):
    """Return whether a request's document runs the database without `stateful` and without a standby."""
    settings = request.document["roles"].get(role)
    if settings is None or "group" in settings:
        return False
    return "stateful" not in request.document["templates"]["db"]["params"] | settings.get("params", {})


def _has_lost_its_voters(records, writer, since):
    """Return whether the instance was stopped while at least two other voters were away."""
    away = records.disturbed(writer.stopped_at, only={"power", "line", "cut", "pause"})
    places = {
        (one.site, one.server)
        for one in away
        if one.began_at <= writer.stopped_at and one.site in {writer.site, "hq"} and one.server != writer.server
    }
    return since <= writer.stopped_at < writer.ended_at and len(places) > 1


def _was_planned(records, writer, failures):
    """Return whether the operator has stopped the instance, and its lease cannot have run out at the same time."""
    handovers = records.disturbed(writer.stopped_at - 1, site=writer.site, only={"handover"})
    if not any(one.began_at <= writer.stopped_at < writer.ended_at for one in handovers):
        return False
    return all(
        one.kind == "replication" or (one.kind == "cut" and one.began_at > writer.stopped_at - 10) for one in failures
    )


def longest_lease_s(requests):
    templates = [request.document["templates"]["db"]["params"] for request in requests]
    timeouts = [int(one.get("stop", {}).get("timeout", "10s").removesuffix("s")) for one in templates]
    leases = [int(one.get("lease", "30s").removesuffix("s")) for one in templates]
    return max(30, *leases, *(timeout + 20 for timeout in timeouts))
