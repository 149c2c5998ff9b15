"""P2: no program restarts outside its window or against `keep`, unless an operator has requested exactly that."""

import datetime as dt
import itertools
import zoneinfo

import msgspec

from tests.simulation.chain import teams
from tests.simulation.chain.promises import changes, customers
from tests.simulation.chain.records import BrokenPromiseError

BEGUN_S = 20.0  # from a server's decision to the stop of its program
TURNS_S = 900.0  # the turns of a site that has begun, and ten minutes for a replica that is late
NOTICED_S = 2.0  # until the readiness check of a starting program passes
RELAY_SILENT_S = 75.0
OFFLINE_S = 15.0  # until a relay or the coordinator has noticed a fault
GIVE_UP_S = 300
CHECK_S = 2.0
LOOKUP_S = 45.0  # for which a server without files asks for the revision of its site
DISCONNECTING = frozenset({"cut", "power", "pause", "agent", "stop", "expel"})
"""The faults after which a server neither receives the coordinator's heartbeats nor passes them on."""
DAYS = ("Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun")


def check_start(records, run):
    """Check a restart when it ends, because only the new run shows what it was for."""
    stopped = run.previous
    if stopped is None or run.program == "report":
        return
    if changes.has_failed(records, stopped) or not changes.changed(run):
        return
    faults = records.disturbed(stopped.stopped_at - 1, server=run.server, ignoring={"maintenance", "line"})
    is_interrupted = faults or stopped.stopped_at > stopped.ended_at
    if is_interrupted:  # the program did not stop for the change, so the new run must be in time
        stopped = msgspec.structs.replace(stopped, stopped_at=run.started_at, stopped_wall=run.started_wall)
    records = records.before(stopped.stopped_at)
    questions = [(records, run.role, *change) for change in changes.changed(run)]
    for question in questions:
        if not any(_is_in_time(one, *question) for one in _starters(records, stopped, run)) and not (
            follows_password(records, run) or _follows_call(records, stopped, run)
        ):
            raise BrokenPromiseError(
                "P2",
                f"{run.role} was restarted for {question[2]} {question[4]} at {_local(records, stopped):%a %H:%M}, "
                "outside its window",
            )
    if is_interrupted:
        return
    _check_sale(records, stopped)
    if customers.was_locked_out(records, stopped):
        return
    if run.program == records.program and all(_must_keep(*question) for question in questions):
        if changes.allows_closing_site(records, stopped, run):
            records.excuse("P2: `--keep-per system`", stopped)
        else:
            check_keep(records, stopped)
        _check_kept_number(records, stopped, run)


# --- windows --------------------------------------------------------------------------------------------------------


def _starters(records, stopped, run):
    """Yield the stop as it would be on each server that can start it. All users of a password switch together."""
    yield stopped
    last = records.accepted()[-1]
    if run.settings.get("password") != stopped.settings.get("password") or any(
        (changes.value_in(last, one.role, "password") or 0) > one.settings["password"]
        for one in password_users_on_same_server(records, run.previous)
    ):
        servers = {one.server for one in records.runs if one.site == run.site and "password" in one.settings}
        yield from (msgspec.structs.replace(stopped, server=one) for one in sorted(servers - {run.server}))


def password_users_on_same_server(records, stopped):
    """Return the runs with a password that a program without one had beside it when it stopped. A server starts one
    revision of an application as a whole, so the program restarts when they switch.
    """
    if "password" in stopped.settings:
        return []
    records, moment = records.unrestricted or records, min(stopped.stopped_at, stopped.ended_at)
    wanted = records.before(moment).accepted()[-1].document
    return [
        one
        for one in records.runs
        if one.server == stopped.server and "password" in one.settings
        if one.started_at <= moment <= one.ended_at + BEGUN_S
        if teams.application_of(wanted, one.program) == teams.application_of(wanted, stopped.program)
    ]


def follows_password(records, run):
    """Return whether a program's server gets a new password with which another server of its site has
    already started.
    """
    old, new = (one.settings.get("password", 0) for one in (run.previous, run))
    others = (one for one in records.runs if one.site == run.site and one.server != run.server)
    started = {one.settings.get("password", 0) for one in others if one.started_at <= run.started_at}
    is_following = (old < new and new in started) or any(
        one.settings["password"] < max(started, default=0)
        for one in password_users_on_same_server(records, run.previous)
    )
    return is_following and records.excuse("P2: programs that use the secret restart too")


def is_behind_call(records, stopped):
    """Return whether the other side of a call had left their port when a program was stopped. If both were stopped at
    the same moment, only the sign counts as behind, so that the two cannot excuse each other.
    """
    others = [
        one
        for one in (records.unrestricted or records).runs
        if one.port and one.port_server == stopped.port_server and one.program != stopped.program
    ]
    same = [one for one in others if one.port == stopped.port and one.started_at <= stopped.stopped_at]
    if not same:  # the other side may have been installed with the new port
        return any(one.server != stopped.server and one.started_at < stopped.stopped_at for one in others)
    if any(one.previous is same[-1] and one.port == stopped.port for one in others):
        return False
    left_at = min(same[-1].stopped_at, same[-1].ended_at)
    return left_at < stopped.stopped_at or (left_at == stopped.stopped_at and stopped.program == "sign")


def _follows_call(records, stopped, run):
    is_following = run.port != stopped.port and is_behind_call(records, stopped)
    return is_following and records.excuse("P2: the other application restarts too")


def cannot_ask_its_site(records, run, now):
    """Return whether a server has lost its files, and has started while its peers and the coordinator may have been
    silent. A peer knows what the site runs only if it has the same program or shares its password.
    """
    server = run.server
    losses = records.disturbed(0, server=server, only={"ledger", "wipe"})
    if not losses or any(
        one.server == server and losses[-1].began_at < one.started_at < now - LOOKUP_S for one in records.runs
    ):
        return False
    site, since = losses[-1].site, now - LOOKUP_S
    silence = [
        *records.disturbed(since, site="hq"),
        *records.disturbed(since, site=site, only={"line"}),
        *records.disturbed(since, server=server, only={"cut"}),
    ]
    silence += records.disturbed(0, site="hq", only={"wipe"})  # a restored coordinator does not know what a site ran
    peers = [
        one
        for one in records.runs
        if one.site == site and one.server != server and one.serves(since) and one.serves(now)
        if one.program == run.program or "password" in one.settings.keys() & run.settings.keys()
    ]
    has_peer = peers and not records.disturbed(since, site=site, only={"cut", "pause", "agent"})
    return bool(silence) and not has_peer and records.excuse("P2: if neither its site nor the coordinator can tell")


def _has_passed_a_rollout(request):
    return request.announces("and includes this change|passes the rollout in progress")


def _last_release_time(records, request, role):
    """Return when the last release of a role before a request began. No rollout that the request has passed
    is older.
    """
    earlier = [one for one in records.accepted() if one.number < request.number]
    times = (
        one.at
        for before, one in itertools.pairwise(earlier)
        if one.kind == "apply"
        and one.is_certain
        and not (one.option("urgent") or _has_passed_a_rollout(one))
        and changes.value_in(before, role, "version") != changes.value_in(one, role, "version")
    )
    return max(times, default=0.0)


def _is_taken_along_by_undo(records, request, stopped):
    """Return whether a change has passed a rollout that the site had started, and that may just have been undone."""
    if not _has_passed_a_rollout(request):
        return False
    began = _last_release_time(records, request, stopped.role)
    has_started = any(
        run.site == stopped.site and run.previous is not None and began <= run.started_at < stopped.stopped_at
        for run in records.runs
    )
    later = [one for one in records.accepted() if request.at < one.at <= stopped.stopped_at]
    is_ended = any(one.kind in {"abort", "rollback"} or one.option("replace") for one in later)
    has_failed = records.has_failing_programs() or records.disturbed(request.at)
    return has_started and (is_ended or (has_failed and any(one.option("auto-revert") for one in records.accepted())))


def _is_in_time(stopped, records, role, setting, old, new):
    if any(
        not one.option("window") or one.kind != "rollback" for one in changes.undoing(records, role, setting, old, new)
    ):
        return records.excuse("P2: an abort overrides it")
    asking = changes.asking(records, role, setting, old, new) or changes.undoing(records, role, setting, old, new)
    if not asking or not window_of(asking[0], stopped.site):
        return True
    if any(one.option("replace") and not window_of(one, stopped.site) for one in asking):
        return True  # the same change has replaced the staged release, without a window for this site
    if any(not window_of(one, stopped.site) for one in changes.asking_after_loss(records, role, setting, old, new)):
        return records.excuse("P2: unless the plan said so")
    if _is_taken_along_by_undo(records, asking[0], stopped):
        return records.excuse("P2: an undo can therefore bring forward")
    if cannot_ask_its_site(records, stopped, stopped.stopped_at):
        return True
    if any(server == stopped.server and asking[0].at <= at <= stopped.stopped_at for server, at in records.overrides):
        return records.excuse("P2: overrode the wait")
    later = [one for one in records.accepted() if one.number >= asking[0].number]
    windows = [(one, window_of(one, stopped.site)) for one in later]
    if any("--window" not in one.words and window for one, window in windows):  # it follows the active document
        is_undone = any(map(changes.can_undo, later)) or _is_shared_part_undone(records, asking[0], stopped)
        undone = records.accepted() if is_undone else later
        windows += [(asking[0], _document_window(one.document, stopped.site)) for one in undone]
    if any(is_open(records, one, window, stopped) for one, window in windows):
        return True
    is_released = any(
        _releases(records, one, stopped) or _hurries_pin(records, one, asking[0], stopped) for one in later
    )
    return is_released and records.excuse("P2: unless the plan said so")


def _is_shared_part_undone(records, waiting, stopped):
    """Return whether `default` was undone while a change was waiting. The section of `default` has the
    sites' windows.
    """
    return any(
        one.kind in {"abort", "rollback"} and one.option("app") == "default"
        for one in (records.unrestricted or records).before(stopped.stopped_at).accepted()
        if one.number > waiting.number
    )


def window_of(request, site):
    if "--window" in request.words:
        return request.option("window")
    is_planned = request.kind in {"apply", "rotate"} and not {"--now", "--urgent"} & set(request.words)
    return _document_window(request.document, site) if is_planned else None


def _document_window(document, site):
    own = document["sites"].get(site, {}).get("window")
    return ", ".join(own) if own else document.get("rollout", {}).get("window")


def _releases(records, request, stopped):
    """Return whether a request also starts the earlier changes for which the stopped program waits."""
    if "--urgent" in request.words:
        return request.kind == "rollback" or _affects(records, request, stopped.server)
    if _is_at_once(request) or (request.kind == "abort" and _takes_along(request, stopped)):
        return True
    if request.kind == "apply" and any(site.get("window") for site in request.document["sites"].values()):
        return False
    if request.kind in {"abort", "prepare", "restore", "rotate"} or window_of(request, stopped.site):
        return False
    return request.kind != "apply" or _affects(records, request, stopped.server)


def _hurries_pin(records, request, waiting, stopped):
    """Return whether a request repeats a document with `--urgent`, and that document has a pin of the stopped program's
    server. The server starts the change `waiting` with the pin, unless that change is newer. P8 checks the plan.
    """
    if request.kind != "apply" or "--urgent" not in request.words:
        return False
    earlier = [one for one in records.accepted() if one.number < request.number]
    return any(
        pin.number >= waiting.number
        and any(_is_pin(base.document, pin.document, stopped.site) for base in earlier[:at])
        and _affects(records, pin, stopped.server)
        and any(one.document == request.document for one in earlier[at:])
        for at, pin in enumerate(earlier)
    )


def _is_pin(old, new, site):
    """Return whether two documents differ in the variables of a site, and in nothing but the variables of sites."""
    rest = [
        one | {"sites": {name: entry | {"variables": {}} for name, entry in one["sites"].items()}} for one in (old, new)
    ]
    own = [one["sites"].get(site, {}).get("variables") for one in (old, new)]
    return rest[0] == rest[1] and own[0] != own[1]


def _takes_along(request, stopped):
    """Return whether a forecast restarts a program without a window, and names the waiting changes that it starts."""
    return any(
        (server["server"], program["role"]) == (stopped.server, stopped.role)
        for group in (request.forecast or {}).get("restarts", ())
        if group["waiting_revisions"] and not group["window"]
        for server in group["servers"]
        for program in server["programs"]
    )


def _is_at_once(request):
    return "--now" in request.words or (request.kind == "apply" and request.words[:2] == ["upgrade", "rollback"])


def _affects(records, request, server):
    """Return whether a request can have changed a role of the server."""
    earlier = [one for one in records.accepted() if one.number < request.number]
    is_certain = all(
        one.is_certain and not changes.can_undo(one) and one.kind in {"apply", "rotate"} for one in earlier[1:]
    )
    replaced = earlier[-2:] if request.option("replace") else earlier[-1:]  # the last may never be active
    return not is_certain or any(_roles(one, server) != _roles(request, server) for one in replaced)


def _roles(request, server):
    placed = [role for servers in request.document["structure"].values() for role in servers.get(server, ())]
    return {
        role: (
            request.programs.get(role) or _core_role(request.document, role, server),
            _group(request.document, role),
        )
        for role in placed
    }


def _group(wanted, role):
    """Return the instances of a role's standby group. Removing one of them changes the others."""
    group = wanted["roles"].get(role, {}).get("group")
    return group and sorted(name for name, other in wanted["roles"].items() if other.get("group") == group)


def _core_role(wanted, role, server):
    return wanted["roles"].get(role), wanted["servers"][server]


def is_open(records, request, window, stopped):
    """Return whether the window was open when the restart, or the first restart of the site, was decided."""
    if not window:
        return False
    turns = [
        run
        for run in records.runs
        if run.site == stopped.site
        and max(request.at, stopped.stopped_at - TURNS_S) <= run.stopped_at <= stopped.stopped_at
    ]
    walls = [run.stopped_wall - before_s for run in turns for before_s in (0, BEGUN_S)]
    scope = request.option("keep-per") or request.option("by") or ("system" if request.option("stages") else "site")
    has_turns = scope == "system" or len(request.document["structure"].get(stopped.site, ())) > 1
    earliest = max(request.at, stopped.stopped_at - (TURNS_S if has_turns else BEGUN_S))
    if stopped.ended_at <= stopped.stopped_at:  # a fault may have interrupted a restart at any earlier time
        earliest = request.at
        walls.append(stopped.stopped_wall)
    walls += [wall for at, wall in records.walls if at >= earliest]
    if any(is_open_at(records, stopped.site, window, wall) for wall in walls):
        return True
    shown = (wall + error_s for error_s in unnoticed_clock_errors(records, stopped) for wall in walls)
    is_shown_open = any(is_open_at(records, stopped.site, window, wall) for wall in shown)
    return is_shown_open and records.excuse("P2: cannot tell that a clock is wrong", stopped)


def unnoticed_clock_errors(records, stopped):
    """Yield the error of the server's clock if the server may be unable to compare it with the coordinator's, and the
    error of the coordinator's clock if the server has rebooted since that clock was right.
    """
    since = stopped.stopped_at - BEGUN_S
    for clock in records.disturbed(since, only={"clock"}):
        if clock.server == stopped.server:
            faults = (one for one in records.disturbed(since - OFFLINE_S) if one.began_at <= stopped.stopped_at)
            if any(_blocks_heartbeats(records, one, stopped) for one in faults):
                yield clock.error_s
        elif clock.site == "hq" and records.disturbed(clock.began_at, server=stopped.server, only={"power"}):
            yield clock.error_s


def _blocks_heartbeats(records, fault, run):
    """Return whether a fault lies on the path from the coordinator, through a relay, to the server of a run."""
    if fault.site not in {run.site, "hq"}:
        return False
    has_relay = any(
        one.document["roles"][role].get("type") == "ic"
        for one in records.accepted()
        for role in one.document["structure"].get(run.site, {}).get(fault.server, ())
    )
    if fault.kind == "line" or (fault.kind, fault.site) == ("disk", "hq"):  # a leader must write to its store
        return True
    if has_relay or fault.site == "hq":
        return fault.kind in DISCONNECTING or fault.is_worker
    return fault.kind in DISCONNECTING and fault.server == run.server


def is_open_at(records, site, window, wall):
    local = dt.datetime.fromtimestamp(wall, _zone(records, site))
    return any(_period_contains(*period.rpartition(" ")[::2], local) for period in window.split(", "))


def _period_contains(days, hours, local):
    opens, closes = hours.split("-")
    time = f"{local:%H:%M}"
    if not (opens <= time < closes if opens < closes else not closes <= time < opens):
        return False
    ends = [DAYS.index(day) for day in days.split("-")] if days else [0, 6]
    return ends[0] <= (local.weekday() - (time < opens)) % 7 <= ends[-1]


def _check_sale(records, stopped):
    """A program that has postponed its restart is not stopped for a change before its sale has ended."""
    now = stopped.stopped_at
    postponed = [at for role, at in records.postponed if role == stopped.role and at < now]
    began = [start for site, start, end in records.sales if site == stopped.site and start <= now < end]
    if not (began and postponed and postponed[-1] >= max(began[-1], stopped.started_at)):
        return
    since = changes.from_running(records, stopped)
    is_hurried = any(changes.can_undo(one) or ("--now" in one.words and one.number) for one in since)
    if is_hurried or any(at >= since[0].at for _, at in records.overrides):
        records.excuse("P2: overrode the wait")
    elif len(postponed) * CHECK_S < GIVE_UP_S / 2:
        raise BrokenPromiseError("P2", f"{stopped.role} was restarted during a sale, against `restart_when`")


def _zone(records, site):
    sites = next(one.document["sites"] for one in records.requests if site in one.document["sites"])
    return zoneinfo.ZoneInfo(sites[site].get("timezone", "UTC"))


def _local(records, run):
    return dt.datetime.fromtimestamp(run.stopped_wall, _zone(records, run.site))


# --- keep -----------------------------------------------------------------------------------------------------------


def _wants_turns(request):
    if (keep := request.option("keep")) is not None:
        return int(keep) > 0
    return (
        "--now" not in request.words or request.option("by") == "site" or any(map(request.option, ("stages", "window")))
    )


def _must_keep(records, role, setting, old, new):
    """Return whether the change takes turns, and no later request has asked for a restart at once."""
    asking = changes.asking(records, role, setting, old, new)
    undos = [
        one.number for one in records.accepted() if asking and one.number >= asking[0].number and changes.can_undo(one)
    ]
    causes = asking[:1] + [
        one for one in asking if (undos and one.number > undos[0]) or _replaces(one, asking[0])
    ]  # an undone change starts anew
    causes += changes.asking_after_loss(records, role, setting, old, new)
    if changes.undoing(records, role, setting, old, new):
        undone, *following = changes.since(records, role, setting, old)  # an undo goes in turns if the change did
        causes += [undone, *(one for one in following if one.kind == "apply" and _replaces(one, undone))]
    if not causes or not all(map(_wants_turns, causes)):
        return False
    later = [one for one in records.accepted() if one.number > min(cause.number for cause in causes)]
    return not any("skip" in one.words or ("--now" in one.words and one.kind != "release") for one in later)


def _replaces(request, earlier):
    """Return whether a request has taken the place of a staged rollout, and has announced that it takes no turns."""
    return request.option("replace") and earlier.option("stages") and request.announces("all replicas together")


def check_keep(records, stopped):
    """The last replica that serves must not stop while another one is down for a change."""
    now = stopped.stopped_at
    others = [
        run
        for run in records.runs
        if (run.site, run.program) == (stopped.site, records.program) and run.role != stopped.role
    ]
    if stopped.ready_at > now - NOTICED_S or any(run.serves(now) for run in others):
        return
    faults = records.disturbed(0, site=stopped.site, ignoring={"line"})
    if any(now - OFFLINE_S < one.began_at <= now for one in faults):
        records.excuse("P2: has failed within the last 15 seconds")
        return
    if _may_ignore_offline(records, stopped, faults):
        records.excuse("P2: was already offline")
        return
    if off := {one.server for one in faults if one.kind == "power" and one.began_at < now < one.ended_at}:
        wanted = [role for role in {run.role for run in others if run.server in off} if _is_wanted(records, role)]
        if wanted:
            raise BrokenPromiseError("P2", f"{stopped.role} was stopped while {wanted[0]} was offline, against `keep`")
    for role in {run.role for run in others}:
        served = [run for run in others if run.role == role and run.ready_at <= now]
        is_wanted = (
            all(role in one.programs for one in records.accepted() if one.at > served[-1].started_at)
            if served
            else False
        )
        if is_wanted and served[-1].stopped_at <= now:
            raise BrokenPromiseError("P2", f"{stopped.role} was stopped while {role} was restarting, against `keep`")


def _is_wanted(records, role):
    return all(role in one.programs for one in records.accepted())


def _may_ignore_offline(records, stopped, faults):
    """Return whether a plan was made during a fault and has announced the restart, or the operator has forced it."""
    requests = records.accepted()
    faults = [fault for fault in faults if fault.ended_at > stopped.stopped_at - RELAY_SILENT_S]
    if any(fault.began_at <= one.at <= fault.ended_at + OFFLINE_S for fault in faults for one in requests):
        return True
    is_forced = any(map(changes.can_undo, requests)) or any(server == stopped.server for server, _ in records.overrides)
    return is_forced and bool(faults)


def _check_kept_number(records, stopped, run):
    """Without faults and overlapping changes, `--keep` replicas stay up in the system, or at each site."""
    request, now = records.accepted()[-1], stopped.stopped_at
    is_only_change = all(new == request.number for _, _, new in changes.changed(run))
    if not is_only_change or request.option("urgent") or records.disturbed(request.at - RELAY_SILENT_S):
        return
    by = request.option("by") or request.document.get("rollout", {}).get("by")
    is_per_site = (request.option("keep-per") or by) == "site"
    shops = [one for one in records.runs if one.program == records.program and one.role != stopped.role]
    shops = [one for one in shops if one.role in request.programs and (one.site == run.site or not is_per_site)]
    serving = {one.role for one in shops if one.serves(now)}
    restarting = {one.role for one in shops if request.at < one.stopped_at <= now} - serving
    if restarting and stopped.ready_at <= now and len(serving) < int(request.option("keep") or 1):
        raise BrokenPromiseError(
            "P2", f"{stopped.role} was stopped while only {sorted(serving)} served, against `keep`"
        )
