"""P2 and P12: a change with stages reaches the other servers only after a program of its first stage has
become ready.
"""

import math

from tests.simulation.chain import document
from tests.simulation.chain.promises import changes, windows
from tests.simulation.chain.records import BrokenPromiseError


def check_start(records, run):
    stopped = run.previous
    if stopped is None or run.program == "report" or stopped.stopped_at > stopped.ended_at:
        return
    *earlier, request = records.before(stopped.stopped_at).accepted()
    if {new for _, _, new in changes.changed(run)} != {request.number}:
        return
    stages = request.option("stages") or ()
    first, *others = (stages.split(",") if isinstance(stages, str) else stages) or [""]
    is_certain = all(one.is_certain and not changes.can_undo(one) for one in earlier[1:])
    if not others or not is_certain or records.disturbed(request.at - windows.RELAY_SILENT_S):
        return
    changed = [
        one
        for one in records.runs
        if one.previous is not None and one.program != "report" and request.number in one.settings.values()
    ]
    if any(one.ready_at <= stopped.stopped_at for one in changed):
        return
    if first == "1":
        unit = "site" if request.option("by") == "site" else "server"
        is_early = len({getattr(one, unit) for one in changed}) > 1
    else:
        canaries = _affected_sites(earlier[-1], request) & sites_of(first, request.document)
        is_early = canaries and run.site not in canaries
    if not is_early:
        return
    if request.announces("stages are omitted") or request.announces(f"the stage {first} is omitted"):
        records.excuse("P2: omits a stage")
        return
    raise BrokenPromiseError("P2", f"{run.role} was restarted before the stage `{first}` had passed")


def check_overtaking(records, run):
    """A later change does not take a staged release to a server before the first stage has tried the release."""
    version = run.settings.get("version")
    requests = [one for one in records.accepted() if one.number >= (version or records.requests[-1].number)]
    if run.program != records.program or len(requests) < 2 or requests[0].number != version:
        return
    release = requests[0]
    if not all(map(changes.is_plain, requests)) or any(one.option("now") for one in requests[1:]):
        return
    if any(one.settings.get("version") == version and one.ready_at <= run.started_at for one in records.runs):
        return
    first = _first_stage(release)
    if not first or run.server in first or records.broken_versions or records.disturbed(release.at):
        return
    canaries = {
        (one.role, one.server)
        for one in records.runs
        if one.program == records.program and one.server in first and _gets(release, one.role, one.server, version)
    }
    if canaries and not _is_approved_untested(records, requests, canaries):
        raise BrokenPromiseError(
            "P12",
            f"{run.role} has started release {version} before its first stage, {', '.join(sorted(first))}",
        )


def _gets(request, role, server, version):
    is_there = role in request.programs and document.places(request.document)[role][1] == server
    return is_there and changes.value_in(request, role, "version") == version


def _is_approved_untested(records, requests, canaries):
    """Return whether later requests have taken a release from all its canaries, and the operator has then
    resumed it.
    """
    release, *later = requests
    excluded_at = max(
        min((one.at for one in later if not _gets(one, *canary, release.number)), default=math.inf)
        for canary in canaries
    )
    is_resumed = any(one.how != "pause" and one.at > excluded_at and not one.status for one in records.steerings)
    return is_resumed and records.excuse("P12: the release continues untested")


def _first_stage(request):
    """Return the servers that a request's forecast has in the first of several stages."""
    forecast = request.forecast or {"policy": (), "restarts": ()}
    stages = next((one["value"] for one in forecast["policy"] if one["name"] == "stages"), "")
    first, has_others, _ = stages.partition(",")
    groups = [group for group in forecast["restarts"] if has_others and group["stage"] == first]
    servers = (server for group in groups for server in group["servers"])
    return {
        server["server"]
        for server in servers
        if any(
            one["role"] in request.programs or not one["role"].startswith(("sign", "shop"))
            for one in server["programs"]
        )
    }


def sites_of(stage, wanted):
    """Return the sites that a stage selects by name or by label."""
    kind, _, value = stage.partition(":")
    if kind == "label":
        key, _, value = value.partition("=")
        return {name for name, site in wanted["sites"].items() if site.get("labels", {}).get(key) == value}
    return {value} if kind == "site" else set()


def _affected_sites(before, request):
    return {
        site
        for site, servers in request.document["structure"].items()
        for roles in servers.values()
        for role in roles
        if role in before.programs and role in request.programs and request.number in request.programs[role][0].values()
    }
