"""Truncates incoming acks to the system's size limits. This module does no I/O.

The code that later relays, aggregates or stores an ack can then rely on the ack's size, so a server that sends
oversized acks cannot affect other servers.

Invariants:

- An ack that is within the limits is returned unchanged.
- Truncating an ack a second time changes nothing.
"""

import msgspec

from tiercast.common import limits
from tiercast_core import names, program
from tiercast_core.propagation.protocol import messages

CODE_CHARACTERS = 64  # the longest code in use has 20
DIGEST_CHARACTERS = 64
ARTIFACT_CHARACTERS = limits.ARTIFACT_NAME_CHARACTERS + len("@sha256:") + DIGEST_CHARACTERS
PINS = 8  # of one role's secrets; a role that has more lists first those that differ from the wanted ones
PIN_CHARACTERS = 43  # the longest match of `role.SECRET_PIN`
REFERENCE_BYTES = limits.ARTIFACTS_PER_ROLE * (ARTIFACT_CHARACTERS + 2) + PINS * (PIN_CHARACTERS + 2)
"""The maximum encoded size of one role's artifact references and secret versions. Each string has a two-byte
header.
"""
APPLICATIONS = 64  # twice as many as a document may have, because a server keeps those that it has yet to stop
APPLICATION_ROLES = 2 * limits.ACK_ROLES  # in all applications of an ack together, so that the ack fits into a frame
LARGEST = 2**63 - 1  # the largest number that every machine can increment and encode


def truncate_ack(state: messages.AckState) -> messages.AckState | None:
    """Return a server's ack truncated to the size limits. Return None if the ack's boot counter or sequence number
    is out of range (see `limits.BOOTS`).
    """
    epoch = state.epoch
    if not 0 <= epoch.boot <= limits.BOOTS or not 0 <= epoch.seq <= LARGEST:
        return None
    if (  # as most acks of healthy servers
        not (state.code or state.detail or state.roles or state.workers or state.wait_reason)
        and not (state.masked_code or state.applications or state.full_disk or state.default_user)
        and len(state.digest) <= DIGEST_CHARACTERS
        and len(state.issuer) <= CODE_CHARACTERS
        and len(state.program) <= program.VERSION_CHARACTERS
        and len(state.platform) <= program.VERSION_CHARACTERS
    ):
        return state
    return _truncate(state, limits.ACK_ROLES)


def truncate_node_ack(state: messages.AckState) -> messages.AckState:
    """Truncate a worker process's ack to the size limits. Unlike a server's ack, a worker's ack may list all roles."""
    return _truncate(state, limits.ROLES)


def truncate_rows(rows: tuple[messages.Row, ...]) -> tuple[messages.Row, ...]:
    """Return the per-server rows of a site relay's report, truncated to the limits. An invalid ack is treated as
    missing.
    """
    return tuple([_truncate_row(row) for row in rows[: limits.SERVERS]])


def truncate_rollup(rollup: messages.Rollup) -> messages.Rollup:
    """Return a site relay's report truncated to `limits.SERVERS` servers, without empty groups."""
    rows, groups = truncate_rows(rollup.rows), []
    remaining = limits.SERVERS - len(rows)
    for group in rollup.groups:
        if servers := group.servers[:remaining]:
            own = group.own[: remaining * messages.OWN_BYTES]
            groups.append(messages.Group(servers, _truncate(group.shared, limits.ACK_ROLES), own))
            remaining -= len(servers)
    return messages.Rollup(rollup.seq, rollup.full, rows, tuple(groups), rollup.claims)


def _truncate_row(row: messages.Row) -> messages.Row:
    state = row.ack
    ack = None if state is None else truncate_ack(state)
    if ack is state and len(row.remark) <= limits.DETAIL_CHARACTERS:
        return row
    return msgspec.structs.replace(row, ack=ack, remark=row.remark[: limits.DETAIL_CHARACTERS])


def _truncate(state: messages.AckState, roles: int) -> messages.AckState:
    if state.applications and (parts := _truncate_applications(state.applications)) != state.applications:
        state = msgspec.structs.replace(state, applications=parts)
    if (
        len(state.digest) <= DIGEST_CHARACTERS
        and len(state.code) <= CODE_CHARACTERS
        and len(state.wait_reason) <= CODE_CHARACTERS
        and len(state.masked_code or "") <= CODE_CHARACTERS
        and len(state.detail) <= limits.DETAIL_CHARACTERS
        and len(state.full_disk) <= limits.DETAIL_CHARACTERS
        and len(state.default_user) <= CODE_CHARACTERS
        and len(state.roles) <= roles
        and _issuer_and_version_fit(state)
        and (not state.workers or state.workers == _truncate_workers(state.workers))
        and (not state.roles or all(_role_ack_fits_limits(role) for role in state.roles))
    ):
        return state
    return msgspec.structs.replace(
        state,
        digest=names.Digest(state.digest[:DIGEST_CHARACTERS]),
        code=state.code[:CODE_CHARACTERS],
        wait_reason=state.wait_reason[:CODE_CHARACTERS],
        masked_code=state.masked_code and state.masked_code[:CODE_CHARACTERS],
        detail=state.detail[: limits.DETAIL_CHARACTERS],
        roles=tuple(_truncate_role(role) for role in state.roles[:roles]),
        issuer=state.issuer[:CODE_CHARACTERS],
        program=state.program[: program.VERSION_CHARACTERS],
        workers=_truncate_workers(state.workers),
        platform=state.platform[: program.VERSION_CHARACTERS],
        full_disk=state.full_disk[: limits.DETAIL_CHARACTERS],
        default_user=state.default_user[:CODE_CHARACTERS],
    )


def _truncate_applications(parts: tuple[messages.ApplicationAck, ...]) -> tuple[messages.ApplicationAck, ...]:
    """Truncate the parts of an ack. A part whose roles do not fit lists none, because a shorter list would claim that
    the omitted roles are ready.
    """
    result, names_left, roles_left = [], APPLICATIONS, APPLICATION_ROLES
    for part in parts[:APPLICATIONS]:
        if len(part.applications) > names_left:
            continue
        roles = part.roles[: limits.ACK_ROLES]
        roles = roles if len(roles) <= roles_left else ()
        names_left, roles_left = names_left - len(part.applications), roles_left - len(roles)
        truncated = msgspec.structs.replace(
            part,
            applications=tuple(name[: limits.NAME_CHARACTERS] for name in part.applications),
            digest=names.Digest(part.digest[:DIGEST_CHARACTERS]),
            code=part.code[:CODE_CHARACTERS],
            detail=part.detail[: limits.DETAIL_CHARACTERS],
            roles=tuple(map(_truncate_role, roles)),
            wait_reason=part.wait_reason[:CODE_CHARACTERS],
            masked_code=part.masked_code and part.masked_code[:CODE_CHARACTERS],
        )
        result.append(truncated)
    return tuple(result)


def _truncate_workers(workers: tuple[messages.OldWorker, ...]) -> tuple[messages.OldWorker, ...]:
    return tuple(
        messages.OldWorker(
            names.NodeName(worker.node[: limits.NODE_NAME_CHARACTERS]),
            worker.max_protocol,
            worker.program[: program.VERSION_CHARACTERS],
        )
        for worker in workers[: limits.ACK_ROLES]
    )


def _issuer_and_version_fit(state: messages.AckState) -> bool:
    """Return whether the ack's CA id and version string are within their length limits."""
    return (
        len(state.issuer) <= CODE_CHARACTERS
        and max(len(state.program), len(state.platform)) <= program.VERSION_CHARACTERS
    )


def _role_ack_fits_limits(role: messages.RoleAck) -> bool:
    return (
        len(role.role) <= limits.NAME_CHARACTERS
        and len(role.code) <= CODE_CHARACTERS
        and len(role.detail) <= limits.DETAIL_CHARACTERS
        and len(role.health) <= CODE_CHARACTERS
        and len(role.outage) <= CODE_CHARACTERS
        and len(role.old_settings) <= CODE_CHARACTERS
        and role.artifacts == _truncate_artifacts(role.artifacts)
        and role.secrets == _truncate_pins(role.secrets)
    )


def _truncate_role(role: messages.RoleAck) -> messages.RoleAck:
    return messages.RoleAck(
        names.RoleName(role.role[: limits.NAME_CHARACTERS]),
        role.level,
        role.outcome,
        role.code[:CODE_CHARACTERS],
        role.detail[: limits.DETAIL_CHARACTERS],
        role.health[:CODE_CHARACTERS],
        _truncate_artifacts(role.artifacts),
        _truncate_pins(role.secrets),
        role.serves,
        role.outage[:CODE_CHARACTERS],
        role.program,
        role.old_settings[:CODE_CHARACTERS],
    )


def _truncate_artifacts(artifacts: tuple[str, ...]) -> tuple[str, ...]:
    return tuple(text[:ARTIFACT_CHARACTERS] for text in artifacts[: limits.ARTIFACTS_PER_ROLE])


def _truncate_pins(pins: tuple[str, ...]) -> tuple[str, ...]:
    return tuple(pin[:PIN_CHARACTERS] for pin in pins[:PINS] if pin.isascii())
