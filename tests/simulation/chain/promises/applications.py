"""P14: nothing done to one application restarts, delays, reverts or unpauses another.

Each team's programs are checked against a *view* of the records, which lacks everything that was done only to the other
team's application. A restart, a revert or an ignored pause that the other team has caused therefore breaks P2, P3 or
P12. This module builds the views, and `delays` checks that no release waits for the other team.
"""

import copy
import json
import re

import msgspec

from tests.simulation.chain import document, naming, teams
from tests.simulation.chain.promises import changes, windows
from tests.simulation.chain.records import BrokenPromiseError

PROGRAMS = {teams.SHOP: "shop", teams.SIGNS: "sign"}
SYSTEM_WIDE = frozenset({"--confirm", "--prepare", "--prepared", "--withdraw"})
"""The options with which a change takes part in every application's releases."""


def assign(records, request):
    """Note which teams a new request may concern."""
    if "sign" not in request.document["templates"]:
        return
    seen = {team: teams.as_seen_by(request.document, team) for team in PROGRAMS}
    if not (_are_separate(records) and teams.declared(request.document)):
        request.parts = {team: (seen[team], request.programs) for team in PROGRAMS}
        return
    concerned = [one for one in PROGRAMS if _concerns(_restricted(records, one), request, one, seen[one])]
    if _may_change_port(records, request) or _may_restore_placement(records, request):
        concerned = list(PROGRAMS)
    for team in concerned or PROGRAMS:  # the options of an unchanged document apply to whatever waits
        _include(request, team)


def _may_change_port(records, request):
    """Return whether a request may give the shops another port. The signs that call the shops share that port."""
    requests = [*records.accepted(), request]
    ports = [document.shop_port(one.document) for one in requests]
    if len(set(ports)) == 1 or team_named(request.words) == teams.SIGNS:
        return False
    first_change = next(at for at, port in enumerate(ports) if port != ports[0])
    return ports[-1] != ports[-2] or any(map(_may_undo, requests[first_change:-1])) or changes.can_undo(request)


def _may_restore_placement(records, request):
    """Return whether a request may move, add or remove signs. The section that `rollback --app default` restores is
    everything outside the applications, which includes the branches and their roles.
    """
    if (request.kind, request.option("app")) != ("rollback", "default"):
        return False
    return any(_sign_placement(one) != _sign_placement(request) for one in records.accepted())


def _sign_placement(request):
    wanted, names = request.document, naming.current(request.document)
    return {
        role: (wanted["roles"][role], server, wanted["servers"][server], names.get(role), names.get(site))
        for role, (site, server) in document.places(wanted).items()
        if wanted["roles"][role].get("like") == "sign"
    }


def _include(request, team):
    own = {role: one for role, one in request.programs.items() if _team_of(request, role) == team}
    request.parts.setdefault(team, (teams.as_seen_by(request.document, team), own))


def note_progress(request, output):
    """Note what a request has printed so far, if that shows a migration, which concerns both teams."""
    if request.parts and re.search(changes.MIGRATION_ID, output):
        request.output = output
        for team in PROGRAMS:
            _include(request, team)


def ignores_shared_part(request):
    """Return whether `--app` has applied one section of a file whose shared part is not active, as after an undo."""
    return request.announces("the file also differs in: .*the part outside `applications`")


def use_active_timing(request, active):
    """Give a request the sites' windows and the `rollout` section of the `active` source, instead of those
    of its file.
    """
    if not active:
        return
    request.document = wanted = copy.deepcopy(request.document)
    if wanted.get("rollout", {}) != active.get("rollout", {}):
        wanted["rollout"] = active.get("rollout", {})
    for name, site in wanted["sites"].items():
        if name in active["sites"] and site.get("window", []) != (window := _site_window(active, name)):
            site["window"] = window
    request.parts = {team: (teams.as_seen_by(wanted, team), own) for team, (_, own) in request.parts.items()}


def _site_window(source, name):
    """Return the periods that a source gives a site, directly or through a site template."""
    site = source["sites"][name]
    while "window" not in site and "like" in site:
        site = source["site_templates"][site["like"]]
    window = site.get("window", [])
    return [window] if isinstance(window, str) else window


def note_result(records, request):
    """Check the response to a request. Only the response shows whether the change is a migration, or is no change."""
    _check_accepted(records, request)
    if request.announces("is a joint release, so it continues for all of its applications"):
        _drop_replace(request)
    concerns_all = changes.is_migration(request) or _repeats_document_with_now(request)
    if request.parts and (concerns_all or _withdraws_joint_release(request)):
        for team in PROGRAMS:
            _include(request, team)
    if request.parts and (hurried := _team_hurried_by_repeat(records, request)):
        _include(request, hurried)
    if teams.SIGNS in request.parts and request.announces("a team cannot undo more than its own section"):
        request.parts[teams.SIGNS][0]["rollout"].pop("auto_revert", None)
    if request.announces("are released, paused and undone together"):
        _share_safeguards(request)


def _drop_replace(request):
    """A change of one section has left a staged joint release running. If it could not wait, it has passed that
    release.
    """
    is_urgent = request.announces("passes it as an urgent change")
    dropped = {"--replace", "--now", "--urgent"} if is_urgent else {"--replace"}
    request.words = [word for word in request.words if word not in dropped] + ["--urgent"] * is_urgent


def _withdraws_joint_release(request):
    """Return whether a request has taken the change of a staged joint release back, which concerns both teams."""
    return "--replace" in request.words and request.announces("which is a joint release, so its part for")


def _repeats_document_with_now(request):
    """Return whether a request has applied the active document with `--now`, which ends the waits of all
    applications.
    """
    is_whole = request.words[0] == "apply" and request.option("now") and not team_named(request.words)
    return is_whole and changes.is_unchanged(request)


def _team_hurried_by_repeat(records, request):
    """Return the team whose programs a repeated document starts with `--urgent`, if it starts those of only one team.
    Only the response shows that the other team's part is still in force, and therefore is no change.
    """
    earlier = [one for one in records.accepted() if one.number < request.number]
    is_whole = request.words[0] == "apply" and not team_named(request.words)
    if not (is_whole and request.option("urgent") and earlier and earlier[-1].document == request.document):
        return ""
    hurried = {
        teams.SIGNS if group["application"] == teams.SIGNS else teams.SHOP
        for group in (request.forecast or {}).get("restarts", ())
        if group["cause"] != "waiting"
    }
    return hurried.pop() if len(hurried) == 1 and request.believe("the forecast hurries one application") else ""


def _share_safeguards(request):
    """A joint release has the stages and the automatic revert of each application in it."""
    sections = [seen["rollout"] for seen, _ in request.parts.values()]
    for setting in ("stages", "auto_revert"):
        if value := next(filter(None, (one.get(setting) for one in sections)), None):
            for section in sections:
                section[setting] = section.get(setting) or value


def _team_of(request, role):
    return teams.of_program(request.document["roles"][role]["like"])


def _are_separate(records):
    """Return whether the active document certainly declares the applications. An undo may go back before that."""
    requests = records.accepted()
    undeclared = [at for at, one in enumerate(requests) if not teams.declared(one.document)]
    since = requests[undeclared[-1] + 1 :] if undeclared else requests
    return bool(since) and (not undeclared or not any(_may_undo(one) for one in since if not team_named(one.words)))


def _may_undo(request):
    return changes.can_undo(request) or request.kind == "restore" or not request.is_certain


def team_named(words):
    """Return the team whose application a command names with `--app`, or an empty string."""
    if "--app" not in words:
        return ""
    return teams.SIGNS if words[words.index("--app") + 1] == teams.SIGNS else teams.SHOP


def _concerns(earlier, request, team, seen):
    if _is_system_wide(request) and ("--replace" in request.words or "--confirm" not in request.words):
        return True
    if named := team_named(request.words):
        return named == team
    if request.kind == "rotate":
        return team == teams.SHOP
    last = earlier.accepted()[-1]
    is_same = _text(last.document) == _text(seen)
    # After an undo, the operator's file still has the undone change, and applies it again.
    is_in_force = not any(map(_may_undo, _since_last_apply(earlier.accepted())))
    return not (request.words[0] == "apply" and is_same and is_in_force)


def _is_system_wide(request):
    return not SYSTEM_WIDE.isdisjoint(request.words)


def _text(seen):
    return json.dumps({**seen, naming.STYLE: naming.current(seen)}, sort_keys=True)


def _since_last_apply(requests):
    """A release with `--auto-revert` can be undone long after later changes."""
    last = max(at for at, one in enumerate(requests) if one.words[0] == "apply")
    return [*requests[last:], *(one for one in requests if one.option("auto-revert"))]


def view(records, program):
    """Return the records against which a program is checked."""
    return _restricted(records, teams.of_program(program)) if _are_separate(records) else records


def views(records):
    return [_restricted(records, team) for team in PROGRAMS] if _are_separate(records) else [records]


def _restricted(records, team):
    result = copy.copy(records)
    result.program, result.unrestricted = PROGRAMS[team], records
    result.requests = [
        msgspec.structs.replace(
            one,
            document=one.parts[team][0],
            programs=one.parts[team][1],
            forecast=_forecast(one, result.program),
        )
        for one in records.requests
        if team in one.parts
    ]
    result.runs = [run for run in records.runs if teams.of_program(run.program) == team]
    result.broken_versions = records.broken_versions & {one.number for one in result.requests}
    result.steerings = [one for one in records.steerings if one.team in {"", team}]
    if team == teams.SIGNS:
        result.jams, result.sales, result.postponed = [], [], []
    return result


def by_forecasts(records):
    """Yield the records of the programs that are always released together, without the forecasts that omit them."""
    if not any(teams.declared(one.document) for one in records.requests):
        yield records
        return
    for programs in (*teams.APPLICATIONS.values(), ("printer",)):
        result = copy.copy(records)
        result.unrestricted = records
        result.requests = [
            msgspec.structs.replace(one, forecast=_forecast(one, programs[0]))
            for one in records.requests
            if _may_cover(one, one.forecast, programs[0]) or _is_listed(one, programs[0])
        ]
        result.runs = [run for run in records.runs if run.program in programs]
        yield result


def _forecast(request, program):
    """Return a request's forecast, with the revision and the policy of the release that has a program."""
    parts = [one for one in (request.forecast or {}).get("parts", ()) if _may_cover(request, one, program)]
    own = next((one for one in parts if one["policy"]), None)
    return request.forecast | {"revision": own["revision"], "policy": own["policy"]} if own else request.forecast


def _is_listed(request, program):
    """Return whether a forecast has restarts of a program's application, as it must if the change moves its window."""
    application = teams.application_of(request.document, program)
    return any(group["application"] == application for group in request.forecast["restarts"])


def _may_cover(request, forecast, program):
    covered = (forecast or {}).get("applications")
    return not covered or teams.application_of(request.document, program) in covered


def _has_never_waited(records):
    """Return whether nothing that was done to a team's own application can have left a rollout in progress."""
    requests = records.accepted()[1:]
    has_brakes = any(one.option(name) for one in requests for name in ("stages", "by", "auto-revert"))
    is_held = records.has_failing_programs() or records.sales or records.freezes or records.steerings
    are_simple = all(
        changes.is_plain(one) and one.words[0] in {"apply", "secret"} and not changes.is_migration(one)
        for one in requests
    )
    return are_simple and not (has_brakes or is_held)


def _check_accepted(records, request):
    """A change of one application is not rejected because of the other application's rollout."""
    if not request.is_refused or len(request.parts) != 1 or "in progress" not in request.output:
        return
    if any(map(_is_system_wide, records.requests)) or request.announces("migration"):
        records.excuse("P14: concern the whole system")
        return
    own = _restricted(records, next(iter(request.parts)))
    has_windows = any(windows.window_of(one, site) for one in own.accepted() for site in one.document["sites"])
    if request.kind == "apply" and _has_never_waited(own) and not has_windows:
        raise BrokenPromiseError("P14", f"the other application's rollout blocks a change: {request.output}")
