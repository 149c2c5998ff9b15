"""Many sites that download one pack through the uplink of the head office, with the real `admission.Queue` and
`transfer.Download` machines on a virtual clock. The uplink and the sites' lines have buffers without a limit.
"""

import collections
import heapq
import itertools
import math

from tests.simulation import transfers
from tiercast_core.artifacts import admission, messages, transfer
from tiercast_core.support import pacing

URGENT = admission.Rank()
QUEUED = messages.Waiting(messages.Progress(is_queued=True))


class Branch:
    """The relay of one site, and the coordinator's end of its connection."""

    def __init__(self, head_office, line, rank):
        self.head_office, self.line, self.rank = head_office, line, rank
        self.machine = transfer.Download(messages.ArtifactRequest(transfers.DIGEST, "shop/2"), head_office.now)
        self.requests = collections.deque()
        self.is_sending = False
        self.dies_at = self.finished_at = math.inf

    def take(self, event):
        if self.head_office.now < self.dies_at:
            for output in self.machine.handle(event, self.head_office.now):
                if isinstance(output, transfer.Open):
                    self.take(transfer.Opened(0))
                elif isinstance(output, transfer.Install):
                    self.finished_at = self.head_office.now
                elif not isinstance(output, transfer.Append):
                    self.head_office.at(self.head_office.now + self.line.latency_s, self.request, output)

    def request(self, request):
        self.requests.append(request)
        if isinstance(request, messages.ArtifactRequest):
            self.head_office.queue.join(self, self.rank)
            if self not in self.head_office.queue.served:
                self.send(QUEUED, 0)
        self.serve()

    def serve(self):
        if self.requests and not self.is_sending and self in self.head_office.queue.served:
            head_office, request = self.head_office, self.requests.popleft()
            if isinstance(request, messages.ArtifactRequest):
                self.send(messages.Offer(transfers.DIGEST, "", head_office.size), 0)
            else:
                self.is_sending = True
                delay_s = head_office.pacer.reserve(request.length, head_office.limit, head_office.now)
                head_office.at(head_office.now + delay_s, self.send_chunk, request)

    def send_chunk(self, request):
        self.is_sending = False
        self.head_office.chunks += 1
        self.head_office.queue.record_sent(self, request.length)
        self.send(messages.Data(bytes(request.length)), request.length)
        if request.offset + request.length == self.head_office.size:
            self.head_office.queue.leave(self)
        self.serve()

    def send(self, response, size):
        head_office = self.head_office
        head_office.at(
            head_office.uplink.arrival(size, head_office.now),
            lambda: head_office.at(self.line.arrival(size, head_office.now), self.take, response),
        )


class HeadOffice:
    def __init__(self, size, kbit_per_s, limit_kbit_per_s=None):
        self.size, self.uplink = size, transfers.Line(kbit_per_s * 125, 0.0)
        self.limit = limit_kbit_per_s and limit_kbit_per_s * 125
        self.now, self.chunks, self.branches = 0.0, 0, []
        self.queue, self.pacer = admission.Queue(0.0), pacing.Pacer()
        self._events, self._order = [], itertools.count()

    def at(self, time, action, *arguments):
        heapq.heappush(self._events, (time, next(self._order), action, arguments))

    def add(self, count, kbit_per_s, latency_s=0.02, rank=URGENT):
        added = [Branch(self, transfers.Line(kbit_per_s * 125, latency_s), rank) for _ in range(count)]
        for branch in added:
            self.branches.append(branch)
            self.at(len(self.branches) * 0.005, branch.take, transfer.Connected())
        return added

    def run(self, limit_s=3600):
        """Return the time at which the last site that is alive has finished."""
        self.at(self.queue.deadline, self._end_round, limit_s)
        while self._events:
            self.now, _, action, arguments = heapq.heappop(self._events)
            served = self.queue.served
            action(*arguments)
            for branch in () if self.queue.served is served else self.queue.served:
                branch.serve()
        return max(branch.finished_at for branch in self.branches if branch.dies_at == math.inf)

    def _end_round(self, limit_s):
        self.queue.end_round(self.limit, self.now)
        if self.queue.served and self.now < limit_s:
            self.at(self.queue.deadline, self._end_round, limit_s)

    @property
    def needed_s(self):
        """The time that the uplink needs for the sites that are alive."""
        alive = sum(branch.dies_at == math.inf for branch in self.branches)
        return alive * self.size / (self.limit or self.uplink.bytes_per_s)
