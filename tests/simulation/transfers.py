"""A site that downloads one artifact, with the real `transfer.Download` machines on a virtual clock.

The relay fetches from the coordinator over a thin line with a queue, and the servers fetch from the relay. The faults
are cuts of the line, restarts of every party, full disks, and damaged data.
"""

import collections
import hashlib
import heapq
import itertools
import random

from tiercast_core.artifacts import messages, transfer

DIGEST, BASE = "a" * 64, "b" * 64
SILENT_S = 15.0


class Line:
    """Delivers responses in order at a fixed rate, and counts them."""

    def __init__(self, bytes_per_s, latency_s):
        self.bytes_per_s, self.latency_s = bytes_per_s, latency_s
        self.free_at = self.down_until = self.longest_queue_s = 0.0
        self.carried = 0

    def arrival(self, size, now):
        self.longest_queue_s = max(self.longest_queue_s, self.free_at - now)
        self.free_at = max(now, self.free_at) + size / self.bytes_per_s
        self.carried += size
        return self.free_at + self.latency_s


class Party:
    """A process with a disk. Without a parent, it is the coordinator."""

    def __init__(self, site, parent=None, line=None):
        self.site, self.parent, self.line = site, parent, line
        self.installed = None if parent else site.pack
        self.partial = bytearray()
        self.full_until = 0.0
        self.bases, self.has_damaged_base = (BASE,), False
        self.machine, self.connection, self.last_contact = None, None, 0.0
        self.finished_at = None

    def start(self):
        self.connection = None
        if self.installed is None:
            self.machine = transfer.Download(messages.ArtifactRequest(DIGEST, "shop/2", self.bases), self.site.now)
            self.perform(self.machine.begin())

    def later(self, delay_s, action, *arguments):
        """Run an action unless the current connection has been replaced by then."""
        connection = self.connection
        self.site.at(self.site.now + delay_s, lambda: self.connection is connection and action(*arguments))

    def take(self, event):
        self.last_contact = self.site.now
        self.perform(self.machine.handle(event, self.site.now))

    def perform(self, outputs):
        for output in outputs:
            if isinstance(output, transfer.Dial):
                self.connection = object()
                self.later(output.delay_s, self.dial)
            elif isinstance(output, messages.ArtifactRequest | messages.Read):
                self.later(self.line.latency_s, self.respond, output)
            elif (event := self.write(output)) is not None:
                self.take(event)
                return

    def dial(self):
        if self.site.now < self.line.down_until:
            self.later(3.0, self.take, transfer.Failed(transfer.UNREACHABLE, "timed out"))
        else:
            self.later(2 * self.line.latency_s, self.take, transfer.Connected())

    def respond(self, request):
        source = self.parent
        if isinstance(request, messages.Read):
            response = messages.Data(source.installed[request.offset : request.offset + request.length])
        elif source.installed is None:
            if source.machine is None:
                source.start()
            response = messages.Waiting(source.machine.progress)
            self.later(1.0, self.respond, request)
        else:
            base = request.bases[0] if request.bases else ""
            response = messages.Offer(self.site.pack_id, base, len(source.installed))
        size = len(response.data) if isinstance(response, messages.Data) else 0
        self.later(self.line.arrival(size, self.site.now) - self.site.now, self.take, response)

    def write(self, output):
        if self.site.now < self.full_until:
            return transfer.Failed("disk_full", "the disk is full")
        if isinstance(output, transfer.Open):
            return transfer.Opened(len(self.partial))
        if isinstance(output, transfer.Append):
            self.partial += output.data
            self.site.written[self] += len(output.data)
            return None
        is_intact = hashlib.sha256(self.partial).hexdigest() == output.offer.pack_id
        if not is_intact or (self.has_damaged_base and output.offer.base):
            self.partial.clear()
            self.bases = () if is_intact else self.bases
            self.site.discarded[self] += 1
            return transfer.Failed(transfer.DAMAGED_BASE if is_intact else transfer.DAMAGED_PACK, "damaged")
        self.installed, self.finished_at, self.connection = bytes(self.partial), self.site.now, None
        return transfer.Installed()

    def disconnect(self, after_s):
        if self.machine is not None and not self.machine.done:
            self.connection = object()
            self.later(after_s, self.take, transfer.Failed(transfer.UNREACHABLE, "the connection was lost"))


class Site:
    def __init__(self, seed, size, line, servers=3):
        self.random = random.Random(seed)
        self.pack = self.random.randbytes(size)
        self.pack_id = hashlib.sha256(self.pack).hexdigest()
        self.now, self.line = 0.0, line
        self.written, self.discarded = collections.Counter(), collections.Counter()
        self._queue, self._order = [], itertools.count()
        self.relay = Party(self, Party(self), line)
        self.servers = [Party(self, self.relay, Line(1e7, 0.001)) for _ in range(servers)]

    def at(self, time, action):
        heapq.heappush(self._queue, (time, next(self._order), action))

    def run(self, limit_s):
        for server in self.servers:
            server.start()
        while self._queue and self.now < limit_s:
            self.now, _, action = heapq.heappop(self._queue)
            action()

    def cut_line(self):
        self.line.down_until = self.now + self.random.uniform(1, 120)
        self.relay.disconnect(SILENT_S)

    def restart_coordinator(self):
        self.relay.disconnect(self.line.latency_s)

    def restart_relay(self):
        """A power cut, which also loses the end of the partial file."""
        self.lose_tail(self.relay)
        self.relay.machine = self.relay.connection = None
        for server in self.servers:
            server.disconnect(0.001)

    def restart_server(self):
        server = self.random.choice(self.servers)
        self.lose_tail(server)
        server.start()

    def lose_tail(self, party):
        lost = min(len(party.partial), self.random.randrange(5000))
        del party.partial[len(party.partial) - lost :]
        self.written[party] -= lost if party.installed is None else 0

    def fill_disk(self):
        self.random.choice([self.relay, *self.servers]).full_until = self.now + self.random.uniform(1, 60)

    def damage_partial(self):
        party = self.random.choice([self.relay, *self.servers])
        if party.partial:
            party.partial[self.random.randrange(len(party.partial))] ^= 1

    def damage_base(self):
        self.random.choice([self.relay, *self.servers]).has_damaged_base = True
