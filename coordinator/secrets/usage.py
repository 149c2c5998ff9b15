"""The API operations that list secrets and report which servers use which version.

Normally, a role uses the secret versions of the revision that its server last acknowledged. A role may run other
parameters instead, for example after a fallback. In that case, the acknowledgement lists the role's secret versions
explicitly.
"""

import collections
from collections.abc import Iterable, Iterator, Mapping

import anyio.lowlevel

from coordinator.request import context
from coordinator.secrets import access, records, revisions
from coordinator.state import secret_index
from tiercast.api import secrets
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.document import expansion, secret_references
from tiercast_core.propagation.protocol import by_application, messages

Pins = dict[tuple[str, names.RoleName], secret_references.Reference]
"""The secret versions on one server, keyed by secret and role."""


async def list_secrets(
    ctx: context.RequestContext, caller: context.Caller, arguments: secrets.Query
) -> secrets.Listing:
    """List the secrets, including those that the active revision uses but the store has lost."""
    stored = await records.load(ctx, arguments.prefix[: limits.STORE_KEY_BYTES // 8])
    pins = revisions.active_pins(ctx)
    uses = collections.Counter(
        reference.name for reference, _placed in secret_references.references_with_roles(ctx.state.expanded)
    )
    rows = []
    for name in sorted({*stored, *pins}):
        if not name.startswith(arguments.prefix) or not access.may_see(caller, name):
            continue
        secret = stored.get(name) or secret_index.Secret(name, 0, ())
        version = secret.version_by_pin(pins[name].pin) if name in pins else secret.version(secret.current)
        number = pins[name].version if name in pins else secret.current
        stored_versions = tuple(one.number for one in secret.versions)
        if version is None:
            rows.append(secrets.Listed(name, number, stored_versions, uses[name], lost=True))
        else:
            rows.append(secrets.Listed(name, number, stored_versions, uses[name], version.author, version.created))
    return secrets.Listing(tuple(rows))


async def status(ctx: context.RequestContext, caller: context.Caller, arguments: secrets.Query) -> secrets.Status:
    """Return one row for each secret of each role, with the version that its server last reported."""
    observed, active = ctx.convergence, ctx.state.expanded
    facts = {target.name: observed.facts[server] for server, target in observed.targets.items()}
    acked = {version for one in facts.values() if one.ack for version in by_application.versions(one.ack)}
    documents = {one: await revisions.expanded(ctx, one.revision) for one in acked if one.revision}
    has_pins = any(role.secrets for one in facts.values() if one.ack is not None for role in one.ack.roles)
    stored = await records.load(ctx) if has_pins else {}
    rows: list[secrets.Use] = []
    for number, server in enumerate({*active.by_server, *facts}, 1):
        if number % limits.SERVERS_PER_TURN == 0:
            await anyio.lowlevel.checkpoint()
        known = facts.get(server)
        ack = None if known is None else known.report
        running = by_application.running_roles(ack, server, documents, active.document) if ack else ()
        acks, reported = dict[names.RoleName, messages.AckState](), Pins()
        for placed, own in running:
            acks[placed.name], reported = own, reported | _pins((placed,))
        wanted, is_online = _pins(active.by_server.get(server, ())), bool(known and known.links)
        rows += _uses(server, acks, (wanted, reported), stored, is_online=is_online)
    visible = (row for row in rows if row.name.startswith(arguments.prefix) and access.may_see(caller, row.name))
    return secrets.Status(tuple(sorted(visible, key=lambda row: (row.name, row.server, row.role))))


def _pins(roles: Iterable[expansion.PlacedRole]) -> Pins:
    return {
        (reference.name, placed.name): reference
        for placed in roles
        if placed.enabled
        for reference in secret_references.of_params(placed.params)
    }


def _uses(
    server: names.ServerName,
    acks: Mapping[names.RoleName, messages.AckState],
    pins: tuple[Pins, Pins],
    stored: Mapping[str, secret_index.Secret],
    *,
    is_online: bool,
) -> Iterator[secrets.Use]:
    """`acks` has the ack of each running role's application, and `pins` the wanted and the reported versions."""
    wanted, reported = pins
    for key in {*wanted, *reported}:
        name, role_name = key
        ack = acks.get(role_name)
        state, detail = _progress(ack, role_name) if ack and key in reported else ("pending", "")
        version = _listed_version(ack, role_name, stored.get(name)) if state else reported[key].version
        current = wanted[key].version if key in wanted else 0
        if not state:
            state = (
                "current"
                if wanted.get(key) == reported[key]
                else "staged"
                if _is_newer_than_current(version, current)
                else "outdated"
            )
        yield secrets.Use(name, server, role_name, version, current, state, is_online, detail)


def _listed_version(
    ack: messages.AckState | None, role_name: names.RoleName, secret: secret_index.Secret | None
) -> int:
    """Return the version of the secret that the acknowledgement lists for the role, or 0 if it lists none."""
    if ack is None or secret is None:
        return 0
    pins = (pin for role in ack.roles if role.role == role_name for pin in role.secrets)
    return next((version.number for pin in pins if (version := secret.version_by_pin(pin))), 0)


def _is_newer_than_current(version: int, current: int) -> bool:
    return 0 < current < version


def _progress(ack: messages.AckState, role_name: names.RoleName) -> tuple[str, str]:
    """Check whether a role runs the revision that its server has acknowledged, and return a state and a detail
    text.

    The state is empty if the role runs that revision. Otherwise, the state is `pending`, `failed` or `unknown`.
    """
    own = next((reported for reported in ack.roles if reported.role == role_name), None)
    if own is not None:
        if own.health:  # only a role that runs the wanted parameters reports its health
            return "", own.detail
        return ("pending" if own.outcome is messages.Outcome.OK else "failed"), own.detail
    names_all_problems = 0 < len(ack.roles) < limits.ACK_ROLES
    if ack.outcome is not messages.Outcome.OK and not names_all_problems:
        return "unknown", ack.detail
    return ("", "") if names_all_problems or ack.level >= messages.Level.APPLIED else ("pending", "")
