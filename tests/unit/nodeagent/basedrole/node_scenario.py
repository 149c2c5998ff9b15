"""Drives the state machine of a role host through a short scenario."""

from typing import Any

from nodeagent.basedrole import acks, events, lifecycle
from tiercast_core import names, role

ONE, TWO = names.RoleName("one"), names.RoleName("two")
HEALTHY = role.Report(role.Health.HEALTHY)


def view(revision: int) -> role.View:
    return role.View(names.Version(1, revision), names.Digest(f"{revision:064x}"), b"{}")


def wanted(name: str = "one", address: str = "127.0.0.1", **params: Any) -> events.DesiredRole:
    return events.DesiredRole(
        name=names.RoleName(name),
        type=names.RoleTypeName("greeter"),
        params=params,
        server=names.ServerName("c1"),
        site=names.SiteName("central"),
        address=address,
    )


def configured(revision: int, *roles: events.DesiredRole) -> events.Configured:
    return events.Configured(view(revision), roles)


class Node:
    """A state machine with its last report and the actions that it has requested."""

    def __init__(self) -> None:
        self.machine = lifecycle.Machine()
        self.now = 0.0
        self.ack: acks.NodeAck | None = None
        self.done: list[events.Output] = []

    def feed(self, *inputs: events.Input) -> list[events.Output]:
        """Outputs but acks and views, in order."""
        self.done = []
        for event in inputs:
            for act in self.machine.handle(event, self.now):
                match act:
                    case events.AckReady(ack=ack):
                        self.ack = ack
                    case events.NotifyConfigured():
                        pass
                    case _:
                        self.done.append(act)
        return self.done

    def says(self) -> tuple[int, str, str, str]:
        assert self.ack is not None
        return self.ack.version.revision, self.ack.level.label, str(self.ack.outcome), self.ack.code

    def running(self, revision: int = 1, **params: Any) -> Node:
        self.feed(
            configured(revision, wanted(**params)),
            events.RoleStarted(ONE),
            events.HealthReported(ONE, HEALTHY),
        )
        assert self.says() == (revision, "ready", "ok", "")
        return self
