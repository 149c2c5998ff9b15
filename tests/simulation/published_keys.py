"""Published keys in virtual time: a store, coordinators, two relays per site and their servers, with injected faults.

The origin, sender, receiver and file format are the production code. Every snapshot that a reader can see is checked
against the store's history.
"""

import msgspec

from tests.simulation import engine
from tiercast import errors
from tiercast_core.propagation.keys import (
    batch_signature,
    hash_tree,
    messages,
    origin,
    receiver,
    records,
    sender,
    snapshot,
)
from tiercast_core.trust import signing

CLUSTER = "cluster"
SIGNER = signing.Signer(CLUSTER, bytes(32))
KEYRING = signing.Keyring(CLUSTER, signing.TrustBody(1, 1, (SIGNER.unendorsed_key(),), ()))
SITES = ("north", "south")
PREFIXES = (b"/kv/flags/", b"/kv/sites/north/", b"/kv/sites/south/", b"/kv/private/")
LAYOUTS = (
    {site: (b"/kv/flags/", f"/kv/sites/{site}/".encode()) for site in SITES},
    dict.fromkeys(SITES, (b"/kv/flags/",)),
    dict.fromkeys(SITES, (b"/kv/flags/", b"/kv/sites/")),
)
PART_BYTES = 120
FAULTS = ("cut_line", "cut_power", "fill_disk", "fail_over", "republish", "tamper", "replay", "cross_sites")


def content(trees):
    return {key: entry for tree in trees.values() for key, entry in hash_tree.difference(hash_tree.EMPTY, tree)}


class Coordinator:
    """One leadership term. A deposed coordinator keeps serving what it had."""

    def __init__(self, world, term):
        self.world = world
        self.signer = origin.Signer(1, term, SIGNER.sign)
        self.publish()

    def publish(self):
        self.origin = origin.Origin(self.world.layout, self.world.history[-1].values(), len(self.world.history) - 1)

    def snapshot(self, site):
        return self.origin.snapshot(site, self.signer, self.world.engine.now)


class Holder:
    """A relay or a server, with its disk and its connection to a parent."""

    def __init__(self, world, site, parents):
        self.world, self.site, self.parents = world, site, parents
        self.file, self.needs_rewrite = b"", True
        self.offline_until = self.full_until = 0.0
        self.loses_power = False
        self.seen = (0, 0)
        self.stored = None
        """The snapshot that readers see. A relay forwards the newest one, which may not be on disk yet."""
        self.receiver = receiver.Receiver(None)
        self.sender = self.parent = self.parts = None

    def snapshot(self, _site):
        return self.receiver.current

    def step(self):
        """Exchange one message with the parent."""
        world = self.world
        world.engine.after(world.random.uniform(0.01, 0.2), self.step)
        if self.stored is not self.receiver.current and world.random.random() < 0.7:
            self.store(self.receiver.current)
        if world.engine.now < self.offline_until or world.random.random() < world.reconnections:
            self.sender = None
            return
        if self.sender is None:
            hello = self.receiver.hello(b"", is_relay=False)
            self.sender = sender.Sender(messages.HELLO.decode(msgspec.msgpack.encode(hello)))
            self.parent, self.parts = world.random.choice(self.parents()), None
        if self.parts is None:
            target = self.parent.snapshot(self.site)
            if target is None or not self.sender.is_behind(target):
                return
            self.parts = self.sender.updates(target, PART_BYTES, world.shared[self.site])
        update = next(self.parts)
        if update.head:
            self.parts = None
        self.receive(world.on_the_line(self.site, messages.UPDATE.decode(msgspec.msgpack.encode(update))))

    def receive(self, update):
        try:
            new = self.receiver.apply_update(update, KEYRING, self.site, self.world.engine.now)
        except errors.SignatureError, errors.ProtocolError:
            self.world.rejected += 1
            self.sender = None
            return
        self.receiver.current = new or self.receiver.current

    def store(self, new):
        is_rewrite = self.needs_rewrite or self.world.random.random() < 0.05
        record = records.encode({} if is_rewrite else self.stored.trees, new, 0.0)
        if not self.loses_power and self.world.engine.now >= self.full_until:
            self.file, self.needs_rewrite = (b"" if is_rewrite else self.file) + record, False
            self.stored = new
            self.check()
            return
        if not is_rewrite:
            written = record[: self.world.random.randint(0, len(record))]
            self.file += self.world.random.choice((written, written.ljust(len(record), b"\0")))
        self.needs_rewrite = True
        if self.loses_power:
            self.boot()

    def boot(self):
        stored, is_complete = records.decode(self.file, 0.0)
        self.stored, self.receiver, self.sender = stored, receiver.Receiver(stored), None
        self.needs_rewrite, self.loses_power = stored is None or not is_complete, False
        self.check()

    def check(self):
        """The invariants for a local reader."""
        current = self.stored
        stored = (0, 0) if current is None else current.stored
        assert stored >= self.seen, "a reader went backwards"
        self.seen = stored
        if current is not None:
            self.world.check_snapshot(self.site, current)
            self.world.checked += 1


class World:
    layouts = LAYOUTS

    def __init__(self, seed):
        self.engine = engine.Engine(seed)
        self.random = self.engine.rng
        self.history = [{}, {}]
        self.layout = LAYOUTS[0]
        self.coordinators = [Coordinator(self, 1)]
        self.shared = {site: sender.UpdateCache() for site in SITES}
        self.reconnections = 0.02
        self.checked = self.rejected = 0
        self._mischief, self._heads = [], []
        self.holders = []
        for site in SITES:
            relays = [Holder(self, site, lambda: self.coordinators) for _ in range(2)]
            self.holders += [
                *relays,
                Holder(self, site, lambda relays=relays: [*relays, self.coordinators[-1]]),
            ]
        for holder in self.holders:
            holder.step()

    def committed(self, revision, prefixes):
        return {key: entry for key, entry in self.history[revision].items() if key.startswith(prefixes)}

    def check_snapshot(self, site, current):
        assert tuple(current.trees) in [layout[site] for layout in LAYOUTS], "a reader saw another site's keys"
        committed = self.committed(current.revision, tuple(current.trees))
        assert content(current.trees) == committed, "a reader saw keys that were never committed together"

    def write(self):
        """Commit a transaction of several keys."""
        revision, changes = len(self.history), {}
        for _ in range(self.random.randint(1, 6)):
            key = self.random.choice(PREFIXES) + b"%d" % self.random.randrange(8)
            entry = hash_tree.Entry(key, self.random.randbytes(self.random.randrange(20)), 1, revision, 1)
            changes[key] = entry if self.random.random() < 0.7 else None
        self.history.append({key: entry for key, entry in (self.history[-1] | changes).items() if entry})
        self.coordinators[-1].origin.apply(changes.items(), revision)

    def on_the_line(self, site, update):
        """Return what arrives when a parent sends an update."""
        if update.head:
            self._heads.append((site, update))
        return self._mischief.pop()(site, update) if self._mischief and update.head else update

    def cut_line(self):
        self.random.choice(self.holders).offline_until = self.engine.now + self.random.uniform(0, 5)

    def cut_power(self):
        holder = self.random.choice(self.holders)
        if self.random.random() < 0.3:
            holder.boot()
        else:
            holder.loses_power = True

    def fill_disk(self):
        self.random.choice(self.holders).full_until = self.engine.now + self.random.uniform(0, 3)

    def fail_over(self):
        self.history.append(self.history[-1])
        self.coordinators.append(Coordinator(self, len(self.coordinators) + 1))

    def republish(self):
        self.history.append(self.history[-1])
        self.layout = self.random.choice(self.layouts)
        self.coordinators[-1].publish()

    def tamper(self):
        forged = messages.Patch(PREFIXES[0], [hash_tree.Entry(PREFIXES[0] + b"0", b"forged", 1, 1, 1)], [], [])
        self._mischief.append(lambda _, update: msgspec.structs.replace(update, patches=(*update.patches, forged)))

    def replay(self):
        """Send an old snapshot in full, as a parent that was restored from a backup could."""
        self._mischief.append(lambda site, _: self._whole(self.random.choice([u for s, u in self._heads if s == site])))

    def cross_sites(self):
        def of_other_site(site, _update):
            other = self.coordinators[-1].snapshot(SITES[SITES.index(site) - 1])
            return self._whole(messages.Update(head=other.signed))

        self._mischief.append(of_other_site)

    def _whole(self, update):
        head = batch_signature.decode_unverified(update.head)
        every_key = list({key for state in self.history for key in state})
        patches = (
            messages.Patch(prefix, list(self.committed(head.position[1], prefix).values()), every_key, [])
            for prefix in head.digests
        )
        return messages.Update(tuple(patches), update.head)

    def run(self, seconds=12.0, faults=16):
        """Write under faults, and then check that every holder catches up once the faults have ended."""
        for _ in range(int(seconds * 3)):
            self.engine.after(self.random.uniform(0, seconds), self.write)
        for fault in self.random.choices(FAULTS, k=faults):
            self.engine.after(self.random.uniform(0, seconds), getattr(self, fault))
        self.engine.run(seconds)
        self.coordinators, self.reconnections, self._mischief = self.coordinators[-1:], 0.0, []
        for holder in self.holders:
            holder.sender = None
        assert self.engine.run(seconds + 60, self._has_converged), "a holder did not catch up"

    def _has_converged(self):
        return all(
            holder.stored is not None
            and not snapshot.changes(holder.stored.trees, self.coordinators[-1].snapshot(holder.site).trees)
            for holder in self.holders
        )
