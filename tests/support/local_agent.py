"""The parts of a server agent that receive acknowledgements, with a copy of the keys and roles that a test sets."""

import types

from nodeagent.servershell.local import local_readers, role_evidence
from tests.simulation.published_keys import SIGNER
from tiercast_core.hop.keys import replica
from tiercast_core.propagation.keys import hash_tree, origin, reader_table
from tiercast_core.propagation.protocol import messages

FOLDER = "/kv/till/"


class Agent:
    def __init__(self, directory, clock):
        self.copy = replica.Replica(directory, clock)
        self.admission = types.SimpleNamespace(name="a")
        self.expanded = types.SimpleNamespace(by_server={"a": []})
        self.role_acks, self.ready_periods, self.revision = [], {}, 0
        self.files = role_evidence.RoleFiles(directory / "logs", directory / "state")
        self._marker, self._entries = directory / "readers", {}

    async def start(self):
        """Start or restart the agent, which loses its reports."""
        if not self.copy.loaded.is_set():
            await self.copy.load()
        self.readers = local_readers.LocalReaders(self.copy, self, self._marker, self.files)

    def place(self, name, health="healthy", **params):
        """Add or replace a role. With the health None, its worker process has not reported."""
        roles = [one for one in self.expanded.by_server["a"] if one.name != name]
        self.expanded.by_server["a"] = [
            *roles,
            types.SimpleNamespace(name=name, identity=name, type="process", enabled=True, params=params),
        ]
        self.role_acks = [one for one in self.role_acks if one.role != name]
        self.ready_periods.pop(name, None)
        self.ready_periods |= {name: object()} if health == "healthy" else {}
        if health:
            self.role_acks.append(messages.RoleAck(name, messages.Level.READY, messages.Outcome.OK, health=health))

    async def publish(self, folder=FOLDER, **values):
        """Store the next revision. The value None deletes its key."""
        self.revision += 1
        for name, value in values.items():
            key = (folder + name).encode()
            self._entries[key] = hash_tree.Entry(key, str(value).encode(), 1, self.revision, 1)
            if value is None:
                del self._entries[key]
        source = origin.Origin({"north": (b"/kv/",)}, self._entries.values(), self.revision)
        self.copy.offer(source.snapshot("north", origin.Signer(1, 1, SIGNER.sign), self.copy.clock.monotonic()))
        await self.copy.store()
        return self.revision

    async def ask(self, revision=None, wait_s=0.0):
        return await self.readers.respond(reader_table.Query(FOLDER, revision or self.revision, wait_s))
