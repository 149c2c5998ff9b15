"""Derives the state of this server's services from the acks of its worker processes. The module is pure.

Invariant: a service is `ready` only while its worker process is connected and reports a running, healthy program that
is not a standby.
"""

from collections.abc import Iterable

import msgspec

from nodeagent.servershell.workers import node
from nodeagent.supervision import machine
from tiercast.api import service_messages
from tiercast_core import role
from tiercast_core.propagation.protocol import messages


def with_current_states(
    planned: Iterable[service_messages.Service], workers: Iterable[node.Node]
) -> tuple[service_messages.Service, ...]:
    """Return the server's `planned` services with their current states."""
    hosts: dict[str, node.Node] = {name: worker for worker in workers for name in worker.roles}
    return tuple(_apply_ack(service, hosts.get(service.role)) for service in planned)


def is_reconnecting(worker: node.Node) -> bool:
    """Return whether a worker process still runs, but has lost its connection or has outlived the previous agent."""
    is_disconnected = worker.adopted or worker.has_lost_connection
    return is_disconnected and worker.ack is None and worker.process.state is machine.State.RUNNING


def _apply_ack(service: service_messages.Service, worker: node.Node | None) -> service_messages.Service:
    if worker is not None and is_reconnecting(worker):
        return msgspec.structs.replace(service, state=service_messages.UNKNOWN)
    acks = () if worker is None or worker.ack is None else worker.ack.roles
    ack = next((one for one in acks if one.role == service.role), None)
    if ack is None or worker is None or worker.process.state is machine.State.STOPPING:
        return msgspec.structs.replace(service, state=service_messages.DOWN)
    if (program := ack.program) is None:
        return msgspec.structs.replace(service, state=_state_from_code(ack))
    state = _healthy_state(is_done=program.is_done, is_standby=program.is_standby)
    return msgspec.structs.replace(service, state=state, port=program.port)


def _state_from_code(ack: messages.RoleAck) -> str:
    """Return the state of a role whose ack describes no healthy program."""
    if ack.serves:  # the earlier parameters may be those of a standby or a one-off program, or have another port
        return service_messages.UNKNOWN
    if ack.level is not messages.Level.READY or ack.outcome is not messages.Outcome.OK:
        return service_messages.DOWN
    return _healthy_state(is_done=ack.code == role.DONE, is_standby=ack.code == role.STANDBY)


def _healthy_state(*, is_done: bool, is_standby: bool) -> str:
    if is_done:
        return service_messages.DOWN
    return service_messages.STANDBY if is_standby else service_messages.READY
