"""The chunks of a snapshot that are in flight together."""

from coordinator.store import commands, mvcc
from coordinator.store.backends.raft import leadership, log, messages
from coordinator.store.backends.raft.disk import snapshot, transfer
from tests.support import store_disk
from tiercast_core import names

CHUNK_BYTES = 1000
END = log.Position(9, 1)


class Transfer:
    def __init__(self):
        disk = store_disk.FakeFiles()
        self.state, _ = mvcc.apply(mvcc.State(), commands.Txn(success=(commands.put(b"/k", bytes(20_000)),)))
        header = snapshot.Header(snapshot.FORMAT, names.ClusterId("c"), END, ("a", "b", "c"))
        snapshot.write(disk, header, snapshot.encode(header, self.state))
        self.leader = leadership.LeaderState(("b", "c"), log.Log(END, ()), 1, 0.0)
        self.sender = transfer.SnapshotSender(disk, CHUNK_BYTES)
        self.receiver = transfer.SnapshotReceiver(store_disk.FakeFiles())
        self.in_flight = self.read(self.leader.on_append_response("b", messages.AppendResponse(1, False, 0, 0), 0, 9))
        self.loaded = None

    def read(self, outputs):
        requests = [output for output in outputs if isinstance(output, messages.SendChunk)]
        return [chunk for request in requests for chunk in self.sender.read_chunks(request)]

    def round_trip(self):
        chunks, self.in_flight = self.in_flight, []
        for chunk in chunks:
            if isinstance(result := self.receiver.save_chunk(1, chunk), messages.InstallResponse):
                self.in_flight += self.read(self.leader.on_install_response("b", result, 0.0))
            else:
                self.loaded = result
        return chunks


def test_a_full_window_is_in_flight_and_each_chunk_is_sent_once():
    one, rounds = Transfer(), []
    while one.in_flight:
        rounds.append(one.round_trip())
    assert [len(chunks) for chunks in rounds[:5]] == [1, 2, *[transfer.WINDOW_CHUNKS] * 3]
    sent = [chunk for chunks in rounds for chunk in chunks]
    assert [chunk.offset for chunk in sent] == list(range(0, sent[0].size_bytes, CHUNK_BYTES))
    assert one.loaded.state.keys.get(b"/k") == one.state.keys.get(b"/k")


def test_a_lost_chunk_is_resent_after_periodic_heartbeats_but_not_because_of_reads():
    one = Transfer()
    one.round_trip()
    lost = one.in_flight.pop(0)
    one.round_trip()
    beats = range(leadership.STALLED_HEARTBEATS + 1)
    assert not [chunk for _ in beats for chunk in one.read(one.leader.heartbeat(9, is_periodic=False))]
    one.in_flight = [chunk for _ in beats for chunk in one.read(one.leader.heartbeat(9))]
    assert one.in_flight == [lost]
    while one.in_flight:
        one.round_trip()
    assert one.loaded is not None


def test_a_transfer_whose_snapshot_was_closed_continues_where_it_was():
    one = Transfer()
    one.round_trip()
    one.round_trip()
    one.sender.end("b")
    assert [chunk.offset for chunk in one.read(one.leader.restart_replication("b", 9))] == [3 * CHUNK_BYTES]
