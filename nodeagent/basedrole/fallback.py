"""Brings a role's earlier parameters up to date with the facts that are not settings. The module is pure.

A role that falls back to its last good parameters must still use the current addresses of other roles, and must still
ask for a lease if it has standbys now. It first tries the current versions of its secrets, because the other users of
a password have switched to it.
"""

from collections.abc import Mapping
from typing import Any

import msgspec

from nodeagent.basedrole import events
from tiercast_core.document import leases, references, secret_references

_FAILOVER = ("standby", "synced", "promote", "position")


def with_references(
    earlier: events.DesiredRole, wanted: events.DesiredRole, addresses: Mapping[str, str]
) -> events.DesiredRole:
    """Return the parameters `earlier` with the references and the membership of `wanted`. `addresses` supplies the
    references that `wanted` no longer has.
    """
    if earlier.type not in references.PROGRAMS or earlier.type != wanted.type:
        return earlier
    written = _with_membership(earlier.written or earlier.params, wanted.written or wanted.params)
    known = {name: addresses.get(name, value) for name, value in earlier.references.items()}
    known |= wanted.references
    values = {name: known[name] for name in sorted(references.in_params(written) & known.keys())}
    return msgspec.structs.replace(
        earlier,
        params=dict(references.fill(written, values)),
        written=written if values else None,
        references=values,
    )


def with_secrets(earlier: events.DesiredRole, wanted: events.DesiredRole) -> events.DesiredRole:
    """Return the parameters `earlier` with the version of each secret that `wanted` uses."""
    pins = {name: pin for _key, name, pin in secret_references.entries(wanted.params) if pin}
    if earlier.type not in references.PROGRAMS or not pins:
        return earlier
    return msgspec.structs.replace(
        earlier,
        params=_with_pins(earlier.params, pins),
        written=earlier.written and _with_pins(earlier.written, pins),
    )


def may_interrupt(running: events.DesiredRole) -> bool:
    """Return whether a role is a program that may be stopped because its start takes too long. A program with data may
    be converting or copying it, and a one-off program must run to its end.
    """
    params = running.params
    ready = params.get("ready")
    is_one_off = params.get("restart") == "never" or (isinstance(ready, Mapping) and ready.get("done"))
    has_data = params.get("stateful", bool(params.get("data_directory"))) or params.get("standby")
    return running.type == references.PROCESS and not (has_data or is_one_off)


def _with_pins(params: dict[str, Any], pins: Mapping[str, str]) -> dict[str, object]:
    renewed = {
        key: {**params[secret_references.PARAMETER][key], secret_references.PIN: pins[name]}
        for key, name, pin in secret_references.entries(params)
        if pin and name in pins
    }
    return {**params, secret_references.PARAMETER: params[secret_references.PARAMETER] | renewed} if renewed else params


def _with_membership(earlier: dict[str, object], wanted: dict[str, object]) -> dict[str, object]:
    if "follows" in earlier and "follows" in wanted:
        return {**earlier, "follows": wanted["follows"]}
    if "lease" not in wanted:
        return {name: value for name, value in earlier.items() if name != "lease"}
    commands = {} if "standby" in earlier else {name: wanted[name] for name in _FAILOVER if name in wanted}
    # The length of a lease comes with each grant. The parameter only says that the program must wait for one.
    return {"lease": leases.FOR_EVER, **earlier, **commands}
