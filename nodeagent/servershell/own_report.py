"""Tells the other servers of the site what this server runs; see `peer_replicas`."""

import anyio.to_thread
import msgspec

from coordinator import errors, names
from coordinator.config import secret_references
from coordinator.hop import streams
from coordinator.propagation import revision_package
from coordinator.propagation.protocol import messages
from coordinator.trust import peers
from nodeagent.servershell import core
from nodeagent.servershell.restarts import peer_replicas, rotation


class OwnReport:
    """Implements `peer_replicas.Agent` for the server agent."""

    def __init__(self, machine: core.Shell) -> None:
        self._machine = machine

    def describe(self, report: peer_replicas.Report) -> peer_replicas.Report:
        """Add this server's target and its progress with rotated secrets to a report."""
        machine, own = self._machine, self._machine.admission
        if own is None:
            return report
        running = machine.running
        progress = rotation.Progress(
            self._running_pins(),
            running.wanted_pins(own),
            has_failed=any(ack.outcome is not messages.Outcome.OK for ack in machine.role_acks),
            reason=running.awaited[1],
        )
        return msgspec.structs.replace(
            report, target=machine.content.numbers.target, progress=running.deferral.progress(progress)
        )

    def _running_pins(self) -> dict[names.RoleName, tuple[str, ...]]:
        """Return the secrets of each role whose worker process has reported on the running revision."""
        version, result = self._machine.running.content.version, dict[names.RoleName, tuple[str, ...]]()
        for node in self._machine.nodes.values():
            if node.planned is None or node.ack is None or node.ack.version != version:
                continue
            acks = {ack.role: ack for ack in node.ack.roles}
            for role in node.planned.roles:
                pins = tuple(sorted(one.pin for one in secret_references.of_params(role.params)))
                if pins and (ack := acks.get(role.name)) is not None:
                    result[role.name] = pins if ack.health else ack.secrets
        return result

    async def package(self, peer: peers.PeerIdentity, admission: bytes) -> bytes:
        """Return the running revision for a peer. Raises `NotAllowedError` unless the peer is assigned to a site."""
        streams.admitted(self._machine.content, peer, admission)
        content = self._machine.running.content
        if content.target is None or (body := self._machine.intake.shelf.get(content.digest)) is None:
            raise errors.NotAllowedError("this server runs no revision")
        return await anyio.to_thread.run_sync(revision_package.pack, content, body)
