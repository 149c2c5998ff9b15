"""Checks the promises of docs/reference/promises.md against the record and the witnesses.

The checker reads `status` only to compare it with the truth. It never asks Tiercast what should have happened.
"""

import itertools
import json
import time

NOTICE_S = 30.0
"""The time that `status` gets to notice a fault, and a server to revert a release."""
SEEN_S = 3.0
"""The time after which the witnesses have seen the effect of a step."""
TAKEOVER_S = 60.0
"""The time for which a database may be down during a switchover or a restart."""


def close_periods(chain):
    """End the periods of tolerance of each branch that has recovered."""
    for name, branch in chain.branches.items():
        site, answers, writer = chain.record.sites[name], chain.clients[name].answers, chain.writers[name]
        serving = all(answers.values()) and not chain.off & set(branch.servers)
        up_to_date = set(answers.values()) == {(branch.release, branch.password)}
        periods = [period for period in site.outages if (up_to_date if period.reason == "change" else serving)]
        if serving:
            periods += [period for server in branch.servers for period in chain.record.failures[server]]
        if serving and writer.active and (writer.synced or not branch.standby_order):
            periods += site.database_faults
        for period in periods:
            if time.monotonic() > period.start + SEEN_S:
                period.close()


def check(chain):
    """Return the violations so far."""
    violations = [*chain.record.violations, *_status(chain)]
    for name, branch in chain.branches.items():
        violations += [*_database(chain, name), *_keep(chain, name), *_customer(chain, name)]
        for server in branch.pair:
            violations += [*_windows(chain.record, name, server), *_restarts(chain.record, name, server)]
            violations += [*_deadlines(chain, name, server), *_signs(chain.record, server)]
    close_periods(chain)
    return violations


def _is_exempt(periods, start, end=None):
    return any(period.overlaps(start, end or start) for period in periods)


def _database(chain, name):
    site, writer, clock = chain.record.sites[name], chain.writers[name], chain.record.clock
    lost = [moment for moment in writer.lost.values() if not _is_exempt(site.losses, moment)]
    if lost:
        yield (
            f"P1: {name} lost {len(lost)} of {len(writer.acknowledged)} acknowledged writes, the first from "
            f"{clock(min(lost))}"
        )
    pauses = [period for period in site.losses if period.reason == "pause"]
    for moment in [moment for moment in writer.two_active if not _is_exempt(pauses, moment)][:1]:
        yield f"P1: both instances at {name} accepted writes at {clock(moment)}"
    now = time.monotonic()
    if now > writer.last_write + TAKEOVER_S and not _is_exempt(site.database_faults, writer.last_write, now):
        yield f"P3: the database at {name} has been down since {clock(writer.last_write)}, although nothing failed"


def _keep(chain, name):
    outages = chain.record.sites[name].outages
    failed = [moment for moment in chain.clients[name].failures if not _is_exempt(outages, moment, moment + 2)]
    if failed:
        yield f"P2: {len(failed)} requests at {name} found no replica, the first at {chain.record.clock(failed[0])}"


def _customer(chain, name):
    faults = [period for period in chain.record.sites[name].outages if period.reason == "fault"]
    for rejection in list(chain.customers[name].rejections):
        end = min(rejection.end, time.monotonic())
        if end > rejection.start + NOTICE_S and not _is_exempt(faults, end - NOTICE_S, end):
            yield (
                f"P10: the shop on {rejection.reason} has lacked the database's password since "
                f"{chain.record.clock(rejection.start)}"
            )


def _windows(record, name, server):
    for moment, release, _ in record.starts(server):
        if _is_exempt([window for window in record.sites[name].closed_windows if window.reason == release], moment):
            yield f"P2: {server} started release {release} at {record.clock(moment)}, outside its window"


def _restarts(record, name, server):
    site, starts = record.sites[name], record.starts(server)
    for (before, *old), (moment, *new) in itertools.pairwise(starts):
        requested = any(before < at <= moment and value in new for at, value in (*site.releases, *site.passwords))
        failed = old[0].endswith("-broken") or _is_exempt(record.failures[server], before, moment)
        if old == new and not requested and not failed:
            yield f"P3: the shop on {server} restarted at {record.clock(moment)} without a change or a failure"
    for column, noun, history in ((1, "release", site.releases), (2, "password", site.passwords)):
        remaining = [value for _, value in history]
        for start in _without_fallbacks(starts):
            if start[column] not in remaining:
                yield f"P3: {server} went back to the {noun} {start[column]} at {record.clock(start[0])}, unasked"
                break
            remaining = remaining[remaining.index(start[column]) :]


def _signs(record, server):
    for old, new in itertools.pairwise(record.sign_starts(server)):
        if old == new and not old.endswith("-broken") and not record.failures[server]:
            yield f"P14: the sign on {server} restarted without a change or a failure"


def _without_fallbacks(starts):
    """Leave out the starts with which a shop returned from a broken release to the settings that it ran before."""
    good, has_failed = None, False
    for start in starts:
        _, *settings = start
        if has_failed and settings == good:
            continue
        has_failed = settings[0].endswith("-broken")
        good = good if has_failed else settings
        yield start


def _deadlines(chain, name, server):
    answer = chain.clients[name].answers[server]
    deadline = answer and chain.record.deadlines.get(answer[0])
    if deadline and time.monotonic() > max(deadline, chain.clients[name].since[server]) + NOTICE_S:
        yield (
            f"P6: {server} still runs the unconfirmed release {answer[0]}, which was due at "
            f"{chain.record.clock(deadline)}"
        )


def _status(chain):
    """Compare the states of the servers with facts that have been true for `NOTICE_S`, before and after the call."""
    requested_at = time.monotonic()
    listed, status = chain.run("servers", "-o", "json"), chain.run("status")
    if listed.returncode or status.returncode:
        return
    converged = {row["server"] for row in json.loads(listed.stdout) if row["sync"] == "converged"}
    settled = requested_at - NOTICE_S
    for name, branch in chain.branches.items():
        client, writer = chain.clients[name], chain.writers[name]
        for server in converged.intersection(branch.servers):
            if chain.record.unreachable.get(server, requested_at) < settled:
                yield f"P4: {server} is shown as converged, although it is offline"
            elif server in branch.pair and client.answers[server] is None and client.since[server] < settled:
                yield f"P4: {server} is shown as converged, although its shop is down"
        exposed = branch.standby_order and max(writer.last_protected, chain.record.changed) < settled - NOTICE_S
        if exposed and converged.issuperset(branch.servers) and f"{name}-db" not in status.stdout:
            yield f"P4: `status` does not name the database at {name}, which has no synced standby"
