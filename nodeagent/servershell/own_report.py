"""Tells the other servers of the site what this server runs; see `peer_replicas`."""

from collections.abc import Iterable

import anyio.to_thread
import msgspec

from nodeagent.servershell import core
from nodeagent.servershell.restarts import rotation, running
from nodeagent.servershell.workers import node as worker_node
from tiercast import errors
from tiercast_core import names
from tiercast_core.document import secret_references
from tiercast_core.hop import streams
from tiercast_core.propagation import revision_package
from tiercast_core.propagation.protocol import messages, objects
from tiercast_core.trust import peers


class PeerInfoProvider:
    """Implements `peer_replicas.Agent` for the server agent."""

    def __init__(self, machine: core.Shell) -> None:
        self._machine = machine

    @property
    def target(self) -> names.Serial:
        return self._machine.content.numbers.target

    def running_version(self, application: str) -> names.Version:
        revisions = self._machine.revisions
        return (revisions.tracker_for(application).content if application else revisions.oldest).version

    def progress(self) -> dict[str, rotation.Progress]:
        """Return how far each application is with rotated secrets. An empty name stands for the whole server."""
        own, revisions = self._machine.admission, self._machine.revisions.by_name
        if own is None:
            return {}
        parts = {name: self._progress_of(one, own) for name, one in revisions.items()}
        whole = msgspec.structs.replace(
            max(parts.values(), key=lambda part: bool(part.reason)),
            running={role: pins for part in parts.values() for role, pins in part.running.items()},
            wanted=tuple(sorted({pin for part in parts.values() for pin in part.wanted})),
            calls=frozenset(side for one in revisions.values() for side in one.settled_calls(own)),
            is_active={role: one for part in parts.values() for role, one in part.is_active.items()},
        )
        return {"": whole, **parts} if len(parts) > 1 else {"": whole}

    def _progress_of(self, revision: running.RevisionTracker, own: objects.Admission) -> rotation.Progress:
        nodes = [one for one in self._machine.nodes.values() if one.application == revision.application]
        acks = [ack for one in nodes if one.ack is not None for ack in one.ack.roles]
        instances = {role.name for one in nodes if one.planned for role in one.planned.roles if role.lease}
        progress = rotation.Progress(
            self._running_pins(nodes, revision.content.version),
            revision.desired_pins(own),
            has_failed=any(ack.outcome is not messages.Outcome.OK for ack in acks),
            is_behind=revision.lacks_prepared(own),
            reason=revision.waiting_revision[1],
            is_active={ack.role: not ack.program.is_standby for ack in acks if ack.program and ack.role in instances},
        )
        return revision.deferral.progress(progress)

    def _running_pins(
        self, nodes: Iterable[worker_node.Node], version: names.Version
    ) -> dict[names.RoleName, tuple[str, ...]]:
        """Return the secrets of each role whose worker process has reported on the running revision."""
        result = dict[names.RoleName, tuple[str, ...]]()
        for node in nodes:
            if node.planned is None or node.ack is None or node.ack.version != version:
                continue
            acks = {ack.role: ack for ack in node.ack.roles}
            for role in node.planned.roles:
                pins = tuple(sorted(one.pin for one in secret_references.of_params(role.params)))
                if pins and (ack := acks.get(role.name)) is not None:
                    result[role.name] = pins if ack.health else ack.secrets
        return result

    async def package(self, peer: peers.PeerIdentity, admission: bytes, application: str) -> bytes:
        """Return an application's revision. Raises `NotAllowedError` unless the peer is assigned to a site."""
        streams.authorize(self._machine.content, peer, admission)
        content = self._machine.revisions.tracker_for(application).content
        if content.target is None or (body := self._machine.verifier.bodies.get(content.digest)) is None:
            raise errors.NotAllowedError("this server runs no revision")
        return await anyio.to_thread.run_sync(revision_package.pack, content, body)
