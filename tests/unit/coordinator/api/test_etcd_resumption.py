"""Seeded runs of a standby's state machines between a client and leaders that fail at any moment."""

import collections
import random

import pytest
from aetcd.rpc import kv_pb2, rpc_pb2

from coordinator.api.etcd import listener, refusals, resumption

ROWS = {row.method: row for row in listener.ROWS}
KEYS = (b"a", b"b", b"c")
RUNS, STEPS = 60, 300


def copy(message):
    return type(message).FromString(message.SerializeToString())


class Leader:
    """One stream of watches at a leader. `history` has the changed keys of each revision."""

    def __init__(self, rng, history):
        self.rng, self.history = rng, history
        self.requests, self.responses = collections.deque(), collections.deque()
        self.watches, self.next_id, self.newest, self.owes_progress = {}, 0, 0, False

    def respond(self, revision, **fields):
        self.responses.append(rpc_pb2.WatchResponse(header={"revision": revision}, **fields))

    def handle_request(self):
        request, revision = self.requests.popleft(), len(self.history) - 1
        if request.HasField("progress_request"):
            self.owes_progress = True
        elif request.HasField("cancel_request"):
            if self.watches.pop(request.cancel_request.watch_id, None):
                self.answer_progress()
                self.respond(revision, watch_id=request.cancel_request.watch_id, canceled=True)
        elif ((number := request.create_request.watch_id) and number in self.watches) or self.rng.random() < 0.03:
            self.next_id += not number
            self.respond(revision, watch_id=-1, created=True, canceled=True, cancel_reason="rejected")
        else:
            number, self.next_id = number or self.next_id, self.next_id + (not number)
            self.watches[number] = [request.create_request.key, request.create_request.start_revision or revision + 1]
            self.respond(revision, watch_id=number, created=True)

    def answer_progress(self):
        reached = min([len(self.history) - 1, *(start - 1 for _key, start in self.watches.values())])
        if self.owes_progress and reached >= self.newest:
            self.owes_progress = False
            self.respond(reached, watch_id=-1)

    def deliver(self, number):
        key, start = self.watches[number]
        end = self.watches[number][1] = max(start, min(len(self.history), start + self.rng.randint(1, 9)))
        revisions = [revision for revision in range(start, end) if key in self.history[revision]]
        events = [kv_pb2.Event(kv={"key": key, "mod_revision": revision}) for revision in revisions]
        self.newest = max([self.newest, *revisions])
        if events or self.rng.random() < 0.1:
            self.respond(end - 1, watch_id=number, events=events)


class WatchRun:
    """A client that checks every response against the history."""

    def __init__(self, rng):
        self.rng, self.history, self.stream = rng, [(), ()], resumption.Watches()
        self.leader = Leader(rng, self.history)
        self.creating, self.open, self.cancelling, self.assigned = collections.deque(), {}, set(), set()
        self.progress_requests = self.newest = self.events = 0

    def write(self):
        self.history.append(self.rng.sample(KEYS, self.rng.randint(0, 2)))

    def create(self):
        number, start = self.rng.choice((0, 0, 100, 101)), self.rng.choice((0, self.rng.randint(1, len(self.history))))
        if number not in self.cancelling:
            creation = rpc_pb2.WatchCreateRequest(key=self.rng.choice(KEYS), watch_id=number, start_revision=start)
            self.creating.append(creation)
            self.stream.on_request(copy(rpc_pb2.WatchRequest(create_request=creation)))

    def cancel(self):
        if self.open:
            self.cancelling.add(number := self.rng.choice(list(self.open)))
            self.stream.on_request(rpc_pb2.WatchRequest(cancel_request={"watch_id": number}))

    def ask_progress(self):
        self.progress_requests += 1
        self.stream.on_request(rpc_pb2.WatchRequest(progress_request={}))

    def fail_over(self):
        self.leader = Leader(self.rng, self.history)
        self.stream.on_reopened()

    def advance(self):
        leader = self.leader
        for _ in range(self.rng.randint(0, 3)):
            if self.stream.outbox:
                leader.requests.append(copy(self.stream.outbox.popleft()))
            if leader.requests and self.rng.getrandbits(1):
                leader.handle_request()
            if leader.watches:
                leader.deliver(self.rng.choice(list(leader.watches)))
            leader.answer_progress()
        for _ in range(self.rng.randint(0, len(leader.responses))):
            if (response := self.stream.on_response(leader.responses.popleft())) is not None:
                self.receive(response)

    def missing(self, number, revision):
        key, start = self.open[number]
        return [one for one in range(start, min(revision + 1, len(self.history))) if key in self.history[one]]

    def receive(self, response):
        number, revision = response.watch_id, response.header.revision
        if response.created:
            creation = self.creating.popleft()
            if not response.canceled:
                assert number not in self.open
                assert number == creation.watch_id or (not creation.watch_id and number not in self.assigned)
                self.assigned.add(number)
                self.open[number] = [creation.key, creation.start_revision or revision + 1]
        elif response.canceled:
            del self.open[number]
            self.cancelling.discard(number)
        elif number == -1:
            self.progress_requests -= 1
            assert self.progress_requests >= 0
            assert revision >= self.newest
            assert not any(self.missing(one, revision) for one in self.open.keys() - self.cancelling)
        else:
            revisions = [event.kv.mod_revision for event in response.events]
            assert revisions == self.missing(number, revision), "a gap or a duplicate"
            self.open[number][1] = max(self.open[number][1], revision + 1)
            self.newest, self.events = max([self.newest, *revisions]), self.events + len(revisions)

    def is_settled(self):
        is_behind = any(self.missing(number, len(self.history)) for number in self.open)
        return not (self.creating or self.cancelling or self.progress_requests or is_behind)


def test_watches_have_no_gap_and_no_duplicate_and_every_request_gets_one_answer(seed):
    events = 0
    for number in range(RUNS):
        run = WatchRun(rng := random.Random(f"{seed} {number}"))
        actions = (run.advance, run.write, run.create, run.cancel, run.ask_progress, run.stream.on_tick, run.fail_over)
        for action in rng.choices(actions, (30, 10, 2, 1, 1, 2, rng.choice((1, 4))), k=STEPS):
            action()
        for _ in range(100 * STEPS):
            if run.is_settled():
                break
            run.advance()
        assert run.is_settled()
        events += run.events
    assert events > RUNS


def test_each_renewal_gets_exactly_one_answer_of_a_leader(seed):
    rng, stream = random.Random(seed), resumption.Renewals()
    sent, answered, at_leader = [], [], collections.deque()
    while len(answered) < 1000:
        action = rng.choices(("renew", "send", "answer", "fail"), (3, 8, 8, 1))[0]
        if action == "renew":
            sent.append(len(sent))
            stream.on_request(rpc_pb2.LeaseKeepAliveRequest(ID=sent[-1]))
        elif action == "send" and stream.outbox:
            at_leader.append(stream.outbox.popleft())
        elif action == "answer" and at_leader:
            response = rpc_pb2.LeaseKeepAliveResponse(ID=at_leader.popleft().ID)
            assert stream.on_response(response) is response
            answered.append(response.ID)
        elif action == "fail":
            at_leader.clear()
            stream.on_reopened()
    assert answered == sent[:1000]


def test_a_watch_that_a_failing_leader_cancels_continues_at_the_next():
    stream = resumption.Watches()
    stream.on_request(rpc_pb2.WatchRequest(create_request={"key": b"a"}))
    stream.on_response(rpc_pb2.WatchResponse(header={"revision": 7}, created=True))
    with pytest.raises(refusals.LeaderLostError):
        stream.on_response(rpc_pb2.WatchResponse(canceled=True, cancel_reason=refusals.NO_LEADER))
    stream.on_reopened()
    assert list(stream.outbox) == [rpc_pb2.WatchRequest(create_request={"key": b"a", "start_revision": 8})]


def test_progress_does_not_advance_a_watch_that_the_leader_may_have_closed():
    stream = resumption.Watches()
    stream.on_request(rpc_pb2.WatchRequest(create_request={"key": b"a"}))
    stream.on_response(rpc_pb2.WatchResponse(header={"revision": 7}, created=True))
    stream.on_request(cancellation := rpc_pb2.WatchRequest(cancel_request={"watch_id": 0}))
    assert stream.on_response(rpc_pb2.WatchResponse(header={"revision": 20}, watch_id=-1)) is None
    stream.on_reopened()
    assert list(stream.outbox) == [
        rpc_pb2.WatchRequest(create_request={"key": b"a", "start_revision": 8}),
        cancellation,
    ]


def test_only_calls_that_change_nothing_are_repeated_and_contenders_with_a_lease():
    repeated = {name for name, row in ROWS.items() if row.unary and resumption.may_repeat(row, row.takes())}
    assert repeated == {
        *("Range", "Txn", "LeaseTimeToLive", "LeaseLeases", "Leader"),
        *("Status", "Alarm", "Defragment", "MemberList", "Authenticate"),
    }
    assert all(resumption.may_repeat(ROWS[name], ROWS[name].takes(lease=1)) for name in ("Lock", "Campaign"))


def test_a_transaction_with_a_write_at_any_depth_is_never_repeated(seed):
    rng = random.Random(seed)

    def draw(depth, kinds):
        branches = {"success": [], "failure": []}
        for _ in range(rng.randint(0, 3)):
            kind = rng.choice(["range"] * 4 + ["put", "delete_range"] + ["txn"] * depth)
            kinds.add(kind)
            rng.choice(list(branches.values())).append(
                {f"request_{kind}": draw(depth - 1, kinds) if kind == "txn" else {"key": b"a"}}
            )
        return branches

    for _ in range(300):
        request = rpc_pb2.TxnRequest(**draw(3, kinds := set()))
        assert resumption.may_repeat(ROWS["Txn"], request) == kinds.isdisjoint({"put", "delete_range"})
