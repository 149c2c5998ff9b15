"""Builds the server's ack from the state of each application. The module is pure.

`acks` combines the reports of an application's worker processes. This module adds why a newer revision is waiting, and
the conditions of the server itself, which appear in the state of every application.
"""

from collections.abc import Mapping

import msgspec

from nodeagent.servershell import acks, events
from nodeagent.servershell.restarts import joining, running, running_set
from nodeagent.servershell.upgrades import upgrade
from nodeagent.servershell.workers import node
from nodeagent.supervision import machine
from tiercast.common import limits
from tiercast_core import names
from tiercast_core import role as role_contract
from tiercast_core.document import applications
from tiercast_core.propagation.child import object_verifier
from tiercast_core.propagation.protocol import by_application, messages

_Nodes = Mapping[names.NodeName, node.Node]


class ServerFacts(msgspec.Struct, frozen=True, kw_only=True):
    """What is true of the server as a whole."""

    is_placed: bool
    refused: tuple[names.Version, names.Digest, object_verifier.Refusal] | None
    warning: tuple[str, str]
    """See `acks.server_warning`."""
    issuer: str
    downloads: Mapping[names.RoleName, events.Download]
    progress: upgrade.Progress | None
    desired_version: str
    full_disk: str = ""
    requires_user: bool | None = None
    default_user: str = ""


def build(revisions: running_set.RevisionTrackers, nodes: _Nodes, server: ServerFacts) -> messages.AckState:
    """Return the server's ack, without its epoch."""
    if len(revisions.by_name) == 1:
        verdicts = {applications.DEFAULT: _application_ack_content(revisions.default, nodes, server)}
    else:
        verdicts = _of_applications(revisions, nodes, server)
    default = msgspec.structs.replace(
        verdicts.pop(applications.DEFAULT),
        stored_serials=min((one.content.numbers for one in revisions.by_name.values()), key=lambda held: held.target),
        issuer=server.issuer,
        workers=acks.old_workers(nodes),
        platform="" if server.progress is None else server.progress.platform,
        full_disk=server.full_disk,
        requires_user=server.requires_user,
        default_user=server.default_user,
    ).for_sending(messages.NO_EPOCH)
    if not verdicts:
        return default
    return by_application.combine_acks({applications.DEFAULT: default, **verdicts})


def _of_applications(
    revisions: running_set.RevisionTrackers, nodes: _Nodes, server: ServerFacts
) -> dict[str, messages.AckState]:
    own: dict[str, dict[names.NodeName, node.Node]] = {name: {} for name in revisions.by_name}
    for name, item in nodes.items():
        own.get(item.application, own[applications.DEFAULT])[name] = item
    if not server.is_placed and any(one.process.state is not machine.State.STOPPED for one in nodes.values()):
        server = msgspec.structs.replace(server, is_placed=True)  # no application may report `released` yet
    verdicts = {name: _application_ack_content(one, own[name], server) for name, one in revisions.by_name.items()}
    if not any(verdict.roles for verdict in verdicts.values()):
        return verdicts
    # If an ack lists one role, the roles that it does not list count as ready.
    return {name: acks.with_starting_roles(verdict, own[name]) for name, verdict in verdicts.items()}


def _application_ack_content(
    revision: running.RevisionTracker, nodes: _Nodes, server: ServerFacts
) -> messages.AckState:
    content, refused = revision.content, server.refused or revision.refused
    if refused is not None:
        return _with_notes(acks.rejection_ack(*refused), revision, server)
    if content.target is None:
        return _with_notes(acks.without_document(revision.lost_document_message), revision, server)
    verdict = acks.roll_up(content.version, content.digest, nodes, placed=server.is_placed)
    roles = {role for item in nodes.values() for role in item.roles} if server.downloads else ()
    verdict = acks.with_downloads(verdict, {role: one for role, one in server.downloads.items() if role in roles})
    if server.progress is not None and server.is_placed and revision.application == applications.DEFAULT:
        reported = (ack for item in nodes.values() if item.ack is not None for ack in item.ack.roles)
        verdict = upgrade.adjust_ack(verdict, server.progress, server.desired_version, reported)
    return _with_notes(verdict, revision, server)


def _with_notes(
    verdict: messages.AckState, revision: running.RevisionTracker, server: ServerFacts
) -> messages.AckState:
    """Add the server's warning, and the reason why the application has reverted or waits."""
    code, detail = (verdict.code, verdict.detail) if verdict.code else server.warning
    if not code and revision.is_guess and verdict.outcome is messages.Outcome.OK:
        code = messages.SITE_REVISION_UNKNOWN
        detail = joining.unverified_start_warning(revision.content.version.revision)
    own_code = code
    if revert_reason := revision.revert_message:
        if code in {messages.ARTIFACT_PENDING, role_contract.SECRET_MISSING}:
            revert_reason += f"; the unconfirmed version still runs: {detail}"
        code, detail = messages.REVERTED, revert_reason[: limits.DETAIL_CHARACTERS]
    elif revision.rescue.is_shutting_down and verdict.outcome is messages.Outcome.OK:
        code, detail = messages.SHUTTING_DOWN, "the server has been told to stop"
    elif not (server.refused or revision.refused) and (wait := revision.status_note)[0]:
        code, detail = wait[0], "; ".join(filter(None, (detail, wait[1])))[: limits.DETAIL_CHARACTERS]
    if code not in messages.DEFERRING:
        return msgspec.structs.replace(verdict, code=code, detail=detail)
    awaited, reason = revision.waiting_revision
    return msgspec.structs.replace(
        verdict, code=code, detail=detail, awaited_revision=awaited, wait_reason=reason, masked_code=own_code
    )
