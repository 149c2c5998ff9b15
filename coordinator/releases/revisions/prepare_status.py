"""Asks every connected server and relay whether it has stored and checked the prepared revision.

The responses are kept only in memory. A server that has not responded never counts as prepared, and a server
whose relay cannot store the revision is reported as blocked. In the view of a track, only the roles and the downloads
of the track's applications count, because the prepared revision also carries the releases of the others.

The relays are asked too, because a server cannot get the prepared revision unless its relay has it.
"""

from collections.abc import Mapping

import msgspec

from coordinator.request import context, server_requests
from coordinator.state import membership, prepare_answers
from coordinator.state import state as state_state
from tiercast import errors
from tiercast.api import prepare
from tiercast_core import names
from tiercast_core.document import applications, model
from tiercast_core.propagation import master, operations
from tiercast_core.propagation.child import prepared_body
from tiercast_core.propagation.parent import requests

POLL_INTERVAL_S = 1.0  # a response up to this age is reused
NAMED = 200  # servers in one view, those with problems first


async def poll_servers(ctx: context.RequestContext, prepared: state_state.Prepared) -> None:
    """Ask the connected servers whether they have stored the prepared revision. Calls within `POLL_INTERVAL_S` seconds
    of the previous round of requests do nothing.

    Servers that have already confirmed the revision are not queried again.
    """
    known, digest = ctx.component(prepare_answers.PrepareResponses), prepared.record.digest
    async with known.turn:
        known.select_revision(digest)
        now = ctx.clock.monotonic()
        if now - known.time < POLL_INTERVAL_S:
            return
        known.time = now
        links = [relay.link for relay in ctx.master.relays]
        known.relays = {link: known.relays.get(link, "not asked yet") for link in links}
        peers: list[server_requests.Peer] = [link for link in links if _state(known.relays[link], digest) != "held"]
        peers += [server for server in _connected_servers(ctx) if _state(known.servers.get(server), digest) != "held"]
        responses = await ctx.servers.call_each(operations.CHECK, {peer: (peer, None) for peer in peers})
        has_problems = (isinstance(one, prepared_body.PrepareStatus) and one.problems for one in responses.values())
        if known.document is None and any(has_problems):
            known.document = await ctx.decode_document(prepared.body)
        for peer, response in responses.items():
            if isinstance(peer, str):
                known.servers[peer] = _merge_poll_response(known.servers.get(peer), response)
            else:
                known.relays[peer] = _merge_poll_response(known.relays.get(peer), response)
        known.time = ctx.clock.monotonic()  # the requests that waited for this lock need not repeat it


def _merge_poll_response(
    before: prepared_body.PrepareStatus | str | None,
    response: prepared_body.PrepareStatus | server_requests.Failure,
) -> prepared_body.PrepareStatus | str:
    """Return a new response, or the reason why there is none. A response that is merely late leaves the previous one
    in place.
    """
    if not isinstance(response, server_requests.Failure):
        return response
    if not response.is_abandoned:
        return "its response cannot be read" if response.code == errors.ProtocolError.code else response.code
    if isinstance(before, prepared_body.PrepareStatus):
        return before
    return "not asked yet" if response.code == requests.BUSY else "no answer yet"


def _enrolled_servers(ctx: context.RequestContext) -> list[names.ServerId]:
    return [server for server in ctx.convergence.targets if membership.is_enrolled(server)]


def _connected_servers(ctx: context.RequestContext) -> list[names.ServerId]:
    facts = ctx.convergence.facts
    return [server for server in _enrolled_servers(ctx) if facts[server].links]


def _state(answer: prepared_body.PrepareStatus | str | None, digest: str) -> str:
    """Classify a server's response as `silent` (no response), `refused`, `held` (revision stored) or `coming`
    (not stored yet).

    A server that still reports the previously prepared revision counts as `coming`.
    """
    if not isinstance(answer, prepared_body.PrepareStatus):
        return "silent"
    if answer.digest != digest:
        return "coming"
    return "refused" if answer.problems else "held" if answer.stage == "held" else "coming"


# --- the answer -------------------------------------------------------------------------------------------------------


def view(ctx: context.RequestContext, prepared: state_state.Prepared) -> prepare.PreparedView:
    """Summarise which servers and relays have stored the prepared revision, from the responses so far. Servers with
    problems are listed first.
    """
    digest, record = prepared.record.digest, prepared.record
    checks = servers(ctx, prepared)
    counts: Mapping[str, int] = {state: sum(checked.state == state for checked in checks) for state in prepare.STATES}
    worst = sorted(checks, key=lambda checked: (prepare.STATES.index(checked.state), checked.server))
    return prepare.PreparedView(
        version=names.Version(record.generation, record.revision),
        digest=digest,
        base=ctx.state.version,
        counts=counts,
        servers=tuple(worst[:NAMED]),
        left_out=max(0, len(worst) - NAMED),
        relays=tuple(_pending_relays(ctx, digest)[:NAMED]),
    )


def servers(ctx: context.RequestContext, prepared: state_state.Prepared) -> list[prepare.Checked]:
    """Return for every enrolled server whether it has stored the prepared revision, according to the responses so
    far.
    """
    known, digest = ctx.component(prepare_answers.PrepareResponses), prepared.record.digest
    answers, document = known.servers, known.document or ctx.state.document
    failing_relays = _failing_relays(ctx, digest)
    return [
        _server_status(ctx, server, _for_applications(ctx, answers.get(server), document), digest, failing_relays)
        for server in _enrolled_servers(ctx)
    ]


def _for_applications(
    ctx: context.RequestContext, answer: prepared_body.PrepareStatus | str | None, document: model.Document
) -> prepared_body.PrepareStatus | str | None:
    """Return a server's response without the problems and the downloads of the applications that `ctx` leaves out."""
    if not ctx.applications or not isinstance(answer, prepared_body.PrepareStatus):
        return answer
    if not (answer.problems or answer.downloading):
        return answer
    problems = tuple(
        one
        for one in answer.problems
        if not one.role or applications.of_role(document, names.RoleName(one.role)) in ctx.applications
    )
    progress = next((text for name, text in answer.downloading.items() if name in ctx.applications), "")
    stage = prepared_body.DownloadStage.COMING if progress else prepared_body.DownloadStage.HELD
    return msgspec.structs.replace(answer.with_problems(problems), progress=progress, stage=stage.value)


def _failing_relays(ctx: context.RequestContext, digest: str) -> Mapping[names.LinkId, master.Relay]:
    """Return the site relays that cannot store the prepared revision, keyed by connection id."""
    relays, values = ctx.master.relays, ctx.component(prepare_answers.PrepareResponses).relays
    return {relay.link: relay for relay in relays if _state(values.get(relay.link), digest) == "refused"}


def _pending_relays(ctx: context.RequestContext, digest: str) -> list[prepare.Relayed]:
    """Return the site relays that have not stored the prepared revision yet."""
    result = []
    for relay in ctx.master.relays:
        answer = ctx.component(prepare_answers.PrepareResponses).relays.get(relay.link, "not asked yet")
        state, reason = _state(answer, digest), answer if isinstance(answer, str) else ""
        if isinstance(answer, prepared_body.PrepareStatus) and state == "refused":
            reason = "; ".join(problem.message for problem in answer.problems)
        if state != "held":
            result.append(prepare.Relayed(relay.role, relay.server, relay.site, state, reason))
    states = prepare.STATES
    return sorted(result, key=lambda relayed: (states.index(relayed.state), relayed.site, relayed.role))


def _server_status(
    ctx: context.RequestContext,
    server: names.ServerId,
    answer: prepared_body.PrepareStatus | str | None,
    digest: str,
    failing_relays: Mapping[names.LinkId, master.Relay],
) -> prepare.Checked:
    entry, links = ctx.convergence.targets[server], ctx.convergence.facts[server].links
    if not links:
        return prepare.Checked(entry.name, entry.site, "absent")
    state = _state(answer, digest)
    if not isinstance(answer, prepared_body.PrepareStatus):
        return prepare.Checked(entry.name, entry.site, state, reason=answer or "not asked yet")
    if state == "coming" and all(link in failing_relays for link in links):
        relay = failing_relays[next(reversed(links))]
        reason = f"its site relay {relay.role} on {relay.server} cannot store the revision"
        return prepare.Checked(entry.name, entry.site, "blocked", reason=reason)
    reported = answer.problems if state == "refused" else ()
    problems = tuple(prepare.Trouble(problem.role, problem.code, problem.message) for problem in reported)
    return prepare.Checked(entry.name, entry.site, state, problems, reason=answer.progress if state == "coming" else "")
