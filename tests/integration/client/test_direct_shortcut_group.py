"""While the Raft leader changes or fails, puts that take the shortcut have at most one effect and a truthful result,
and gets need a majority.
"""

import concurrent.futures

import anyio
import msgspec
import pytest

from coordinator.api.direct import leader
from coordinator.keyspace import transactions
from coordinator.state import keys
from coordinator.store import commands
from coordinator.store.backends.raft import client_calls, confirmations, core, leadership, messages
from tests.support import conditions, direct_world
from tiercast import errors
from tiercast.api import base, frames

pytestmark = pytest.mark.integration
WRITERS = 4


@pytest.fixture
def system(tmp_path, monkeypatch):
    """A coordinator beside the Raft leader of three members. `outcomes` lists the results of the shortcut's puts."""
    monkeypatch.setattr(client_calls, "QUORUM_S", direct_world.WITHIN_S)
    with direct_world.running(tmp_path, group=True) as running:
        running.mic.ctx.kv._turn = anyio.Lock()  # so that no controller's write makes the shortcut decline
        store, running.outcomes = running.world.store, []
        submit = store.submit

        def record(txn, on_finished):
            submit(txn, lambda result: (running.outcomes.append(result), on_finished(result)))

        monkeypatch.setattr(store, "submit", record)
        yield running
        assert running.group.stops == []


def others(system):
    return [name for name in system.group.members if name != system.world.store.member]


def stored(system, key):
    return system.portal.call(system.world.store.get, keys.KV + key.encode())


def move_leader(system, successor):
    async def has_moved():
        current = await system.group.leader()
        system.group.stores[current]._member.transfer_leadership(successor)
        return current == successor

    system.portal.call(conditions.eventually, has_moved)


def check_writes_proceed(system, monkeypatch):
    async def write_exclusively():
        with anyio.fail_after(direct_world.WITHIN_S):
            async with system.mic.ctx.kv.exclusive() as commit:
                return await commit(transactions.Branches(success=(commands.put(keys.KV + b"last", b""),)))

    assert system.portal.call(write_exclusively).succeeded
    space = system.mic.ctx.kv
    assert (space.started_puts, sum(one.running for one in space.records._sessions.values())) == (0, 0)
    keep_leader_while(system, monkeypatch, lambda: True)
    client = system.client()
    system.outcomes.clear()
    assert [client.put("last", "") for _ in range(3)][-1] == stored(system, "last").mod_revision
    assert system.outcomes[-1].succeeded


def put_frame(number):
    body = frames.PutBody(b"a", b"%d" % number, 0, f"session:{0:032x}:{number}", "base64")
    return frames.Request(number, base.Verb.KV_PUT, msgspec.json.encode(body))


def keep_leader_while(system, patch, is_connected):
    """Keep the Raft leader beside the coordinator through a stall of the machine, which would start an election."""
    cores = [store._member.core for store in system.group.stores.values()]
    start_pre_vote, has_quorum = core.Core._start_pre_vote, leadership.LeaderState.has_quorum

    def start_pre_vote_if_needed(self, now):
        if is_connected() and any(one.leader_state for one in cores):
            self._reset_election_timer(now)
            return []
        return start_pre_vote(self, now)

    patch.setattr(core.Core, "_start_pre_vote", start_pre_vote_if_needed)
    patch.setattr(leadership.LeaderState, "has_quorum", lambda *given: is_connected() or has_quorum(*given))
    move_leader(system, system.world.store.member)


def start_unconfirmed_put(system, patch, *, is_replicated, quorum_s=direct_world.WITHIN_S):
    """Submit the second put of a session, while the leader receives nothing. Return the put's connection."""
    cut = []
    keep_leader_while(system, patch, lambda: not any(cut))
    peer, store = system.peer(), system.world.store
    peer.send(put_frame(1))
    assert peer.receive().code == ""
    links, route = store._links
    send, on_frame, last_index = links.send, route.on_frame, store._member.core.log.last_index

    def send_until_put(to, frame):
        if isinstance(frame, messages.AppendEntries) and any(b"/kv/a" in one.data for one in frame.entries):
            cut.append(frame.entries[-1].index > last_index)
            if is_replicated:
                send(to, frame)
        if not any(cut):
            send(to, frame)

    patch.setattr(client_calls, "QUORUM_S", quorum_s)
    patch.setattr(links, "send", send_until_put)
    patch.setattr(route, "on_frame", lambda *received: any(cut) or on_frame(*received))
    peer.send(put_frame(2))
    conditions.until(lambda: system.outcomes, "the leader steps down")
    assert system.outcomes == [None]
    return peer


@pytest.mark.parametrize("is_replicated", [True, False])
def test_a_put_has_one_effect_if_its_leader_is_cut_off_and_returns(system, monkeypatch, is_replicated):
    with monkeypatch.context() as patch:
        peer = start_unconfirmed_put(system, patch, is_replicated=is_replicated)
        # The read returns only after a new leader has committed an entry, which decides the outcome of the first
        # attempt.
        successor = system.group.stores[others(system)[0]]
        assert system.portal.call(successor.get, keys.KV + b"a").version == (2 if is_replicated else 1)
    done = msgspec.json.decode(peer.receive().body)
    # A put that was lost can be reported as repeated too, if the returning member has to forward the put twice.
    assert done["repeated"] or not is_replicated
    assert done["revision"] == stored(system, "a").mod_revision
    assert stored(system, "a").version == 2
    check_writes_proceed(system, monkeypatch)


def test_a_put_that_may_have_been_committed_never_gets_a_definite_error(system, monkeypatch):
    with monkeypatch.context() as patch:
        peer = start_unconfirmed_put(system, patch, is_replicated=True, quorum_s=core.HEARTBEAT_S)
        code = peer.receive().code
    system.portal.call(system.group.leader)
    assert (code, stored(system, "a").value) == ("unknown_outcome", b"2")
    check_writes_proceed(system, monkeypatch)


def test_every_put_has_one_effect_while_the_leader_moves_and_stops(system, monkeypatch):
    client, revisions, is_finished = system.client(), [[] for _ in range(WRITERS)], []

    def write(number):
        while not is_finished:
            revisions[number].append(client.put(str(number), "v"))

    def wait_for_puts():
        before = [len(one) for one in revisions]
        conditions.until(
            lambda: all(len(one) > count + 3 for one, count in zip(revisions, before, strict=True)),
            "further puts",
            pause_s=0.01,
        )

    own, (first, second) = system.world.store.member, others(system)
    with concurrent.futures.ThreadPoolExecutor(WRITERS) as threads:
        writers = [threads.submit(write, number) for number in range(WRITERS)]
        try:
            for successor in (own, first, own, second):
                move_leader(system, successor)
                wait_for_puts()
            system.portal.call(system.group.close, second)
            wait_for_puts()
        finally:
            is_finished.append(True)
    for number, writer in enumerate(writers):
        writer.result()
        item = stored(system, str(number))
        assert (item.version, item.mod_revision) == (len(revisions[number]), revisions[number][-1])
    assert {bool(result and result.succeeded) for result in system.outcomes} == {True, False}
    check_writes_proceed(system, monkeypatch)


def get_frame(number):
    return frames.Request(number, base.Verb.KV_GET, msgspec.json.encode(frames.GetBody("a")))


def test_a_get_takes_the_shortcut_and_sees_the_put_before_it(system, monkeypatch):
    keep_leader_while(system, monkeypatch, lambda: True)
    monkeypatch.setattr(confirmations, "PATIENCE_S", direct_world.WITHIN_S)
    peer, follower = system.peer(), system.group.stores[others(system)[0]]
    monkeypatch.setattr(leader.Leader, "respond", None)
    for number in range(1, 6):
        system.portal.call(follower.commit, commands.Txn(success=(commands.put(keys.KV + b"a", b"%d" % number),)))
        peer.send(get_frame(1), get_frame(2))
        assert [msgspec.json.decode(peer.receive().body)["items"][0]["value"] for _ in range(2)] == [str(number)] * 2


@pytest.mark.parametrize("end", ["steps down", "still leads", "too many reads"])
def test_the_shortcut_declines_a_get_that_no_majority_confirms(system, monkeypatch, end):
    is_cut = []
    monkeypatch.setattr(confirmations, "PATIENCE_S", 0.01 if end == "still leads" else 3600.0)
    monkeypatch.setattr(confirmations, "WAITING", 0 if end == "too many reads" else 10)
    keep_leader_while(system, monkeypatch, lambda: end != "steps down" or not is_cut)
    peer, route = system.peer(), system.world.store._links[1]

    async def respond(*_given):
        raise errors.NoQuorumError("the ordinary handler has got the request")

    with monkeypatch.context() as patch:
        patch.setattr(leader.Leader, "respond", respond)
        patch.setattr(route, "on_frame", lambda *_received: None)
        is_cut.append(True)
        peer.send(get_frame(1))
        assert peer.receive().code == "no_quorum"
    assert not system.world.store._member._confirmations._waiting
    system.portal.call(system.group.leader)
