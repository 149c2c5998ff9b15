"""The state machine of a worker process whose role needs an artifact."""

from nodeagent.basedrole import events, lifecycle
from tiercast_core import names, role
from tiercast_core.propagation.protocol import messages

SHOP = names.RoleName("shop")
OLD, NEW = (
    events.DesiredRole(SHOP, "process", {"artifacts": {"app": f"shop/{n}@sha256:{n * 64}"}}, "n1", "north", "127.0.0.1")
    for n in "12"
)


class Worker:
    def __init__(self):
        self.machine, self.now, self.ack = lifecycle.Machine(), 0.0, None

    def feed(self, *inputs):
        outputs = [output for event in inputs for output in self.machine.handle(event, self.now)]
        self.ack = next((one.ack.roles[0] for one in reversed(outputs) if isinstance(one, events.AckReady)), self.ack)
        return [one for one in outputs if isinstance(one, events.Start | events.Apply | events.Stop)]


def configured(revision, wanted, *, awaits=False):
    view = role.View(names.Version(1, revision), names.Digest(str(revision)), b"{}")
    return events.Configured(view, (wanted,), awaiting={SHOP: messages.ARTIFACT_PENDING} if awaits else {})
