"""A server that sends false data, floods its parent or withholds data harms only itself."""

import io
import resource
import tracemalloc
from compression import zstd

import msgspec
import pytest

from nodeagent.servershell import events as shell_events
from tests.security import cluster
from tiercast import errors
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.host import logs
from tiercast_core.propagation import convergence, mirror, operations
from tiercast_core.propagation.parent import requests
from tiercast_core.propagation.protocol import ack_bounds, events, messages, objects, wire
from tiercast_core.propagation.transfer import chunks, encoding

KINDS = cluster.KINDS
LONG = "x" * 300_000


@pytest.fixture(scope="module")
def made() -> cluster.Cluster:
    return cluster.Cluster()


def loud(made: cluster.Cluster, **changes: object) -> messages.AckState:
    """Return the longest ack that fits into a frame."""
    role = messages.RoleAck(names.RoleName("r"), messages.Level.HELD, messages.Outcome.FAILED, LONG, "ä" * 1000, LONG)
    plain = made.ack(code=LONG, detail=LONG, digest=LONG, roles=(role,), outcome=messages.Outcome.FAILED)
    return msgspec.structs.replace(plain, **changes)


def come_as_shell(made: cluster.Cluster, machine: cluster.Machine, link: int, server: str) -> None:
    cluster.come(machine, link, cluster.sid(server), made.hello(KINDS.SHELL, "", server))


# --- acks and roll-ups ----------------------------------------------------------------------------------------------


def test_long_acks_do_not_crash_the_relay_that_rolls_them_up(made: cluster.Cluster) -> None:
    served = made.ic()
    cluster.linked_upwards(served, made)
    outputs: list[object] = []
    for link, server in ((1, "n1"), (2, "n2")):
        come_as_shell(made, served, link, server)
        outputs += cluster.hear(served, link, messages.Ack(loud(made)))
    rollups = cluster.sent_frames((*outputs, *served.handle(events.Tick(), 9.0)), messages.Rollup)
    assert len(rollups) > 1
    for rollup in rollups:
        assert len(wire.encode(rollup)) < 20_000
        assert isinstance(rollup, messages.Rollup)
        reported = [row.ack for row in rollup.rows if row.ack is not None]
        assert all(len(ack.detail) <= limits.DETAIL_CHARACTERS for ack in reported)


def test_acks_from_a_relay_are_truncated_too(made: cluster.Cluster) -> None:
    served = made.mic()
    cluster.come(served, 1, cluster.sid("n1"), made.hello(KINDS.IC, "icn1", "n1"))
    cluster.hear(served, 1, messages.Rollup(1, True, (messages.Row(cluster.sid("n2"), True, loud(made)),)))
    ack = served.convergence.facts[cluster.sid("n2")].ack
    assert ack is not None
    assert len(wire.encode(messages.Ack(ack))) < 10_000


@pytest.mark.parametrize("epoch", [(2**63, 1), (limits.BOOTS + 1, 0), (1, 2**64 - 1), (-1, 0), (0, -1)])
def test_an_ack_with_an_impossibly_large_number_is_invalid(made: cluster.Cluster, epoch: tuple[int, int]) -> None:
    state = made.ack(epoch=names.Epoch(*epoch))
    assert ack_bounds.truncate_ack(state) is None
    served = made.mic()
    come_as_shell(made, served, 1, "n2")
    cluster.hear(served, 1, messages.Ack(state))
    assert served.convergence.facts[cluster.sid("n2")].ack is None
    cluster.hear(served, 1, messages.Ack(made.ack()))
    assert served.convergence.facts[cluster.sid("n2")].sync is convergence.Sync.CONVERGED


def test_truncation_is_idempotent_and_leaves_a_fitting_ack_unchanged(made: cluster.Cluster) -> None:
    cut = ack_bounds.truncate_ack(loud(made))
    assert cut is not None
    assert ack_bounds.truncate_ack(cut) is cut
    assert ack_bounds.truncate_ack(made.ack()) == made.ack()


def test_the_pins_of_a_role_are_truncated(made: cluster.Cluster) -> None:
    pins = ("ä" * 40, *[LONG] * 20)
    role = messages.RoleAck(names.RoleName("r"), messages.Level.HELD, messages.Outcome.FAILED, secrets=pins)
    cut = ack_bounds.truncate_ack(made.ack(roles=(role,)))
    assert cut is not None
    assert 0 < len("".join(cut.roles[0].secrets).encode()) <= ack_bounds.PINS * ack_bounds.PIN_CHARACTERS
    assert ack_bounds.truncate_ack(cut) is cut


def test_an_acked_version_above_the_target_does_not_count(made: cluster.Cluster) -> None:
    served = made.mic()
    come_as_shell(made, served, 1, "n2")
    cluster.hear(served, 1, messages.Ack(made.ack(version=names.Version(2**63, 2**63))))
    assert served.convergence.summary.ready == 0


def test_a_relay_reports_only_existing_servers_of_its_own_site(made: cluster.Cluster) -> None:
    served = made.mic()
    cluster.come(served, 1, cluster.sid("n1"), made.hello(KINDS.IC, "icn1", "n1"))
    foreign = [*map(cluster.sid, ("c1", "c2", "u1", "p1")), *(names.ServerId(f"no-{n}") for n in range(5000))]
    rows = tuple(messages.Row(server, True, made.ack()) for server in (*foreign, cluster.sid("n2")))
    cluster.hear(served, 1, messages.Rollup(1, True, rows))
    observed = served.convergence
    assert [server for server, facts in observed.facts.items() if facts.links] == [cluster.sid("n2")]
    assert len(observed.facts) <= len(cluster.MEMBERS)
    assert observed.summary.ready == 1


def test_a_repeated_old_rollup_changes_nothing(made: cluster.Cluster) -> None:
    served = made.mic()
    cluster.come(served, 1, cluster.sid("n1"), made.hello(KINDS.IC, "icn1", "n1"))
    old = messages.Rollup(1, True, (messages.Row(cluster.sid("n2"), True, made.ack(level=messages.Level.HELD)),))
    new = messages.Row(cluster.sid("n2"), True, made.ack(epoch=names.Epoch(1, 2)))
    cluster.hear(served, 1, old)
    cluster.hear(served, 1, messages.Rollup(2, False, (new,)))
    before = served.convergence.summary
    for _ in range(100):
        cluster.hear(served, 1, old)
        cluster.hear(served, 1, msgspec.structs.replace(old, seq=2))
    assert served.convergence.summary == before
    assert before.ready == 1
    cluster.hear(
        served, 1, msgspec.structs.replace(old, seq=3)
    )  # replayed as the newest roll-up, it can report less progress, but never more
    assert served.convergence.facts[cluster.sid("n2")].ack == new.ack
    assert served.convergence.summary.ready == 0


def test_only_a_servershell_acks_for_its_server(made: cluster.Cluster) -> None:
    served = made.mic()
    for link, kind, name in ((1, KINDS.WS, "ws2"), (2, KINDS.DC, "dc2"), (3, KINDS.IC, "icn1")):
        cluster.come(served, link, cluster.sid("n1"), made.hello(kind, name, "n1", ack=made.ack()))
        cluster.hear(served, link, messages.Ack(made.ack(epoch=names.Epoch(1, 5))))
    facts = served.convergence.facts[cluster.sid("n1")]
    assert (facts.ack, facts.links) == (None, {})


def test_a_server_has_one_connection_however_often_it_reconnects(made: cluster.Cluster) -> None:
    served = made.mic()
    for link in range(1, 200):
        cluster.come(served, link, cluster.sid("n2"), made.hello(KINDS.SHELL, "", "n2"))
        cluster.come(served, 1000 + link, cluster.sid("n2"), made.hello(KINDS.SHELL, f"n{link}", "n2"))
    assert len(served.publisher.children) == 1
    assert len(served.publisher._peers) == 1


# --- boot counters --------------------------------------------------------------------------------------------------


def test_a_parent_cannot_use_up_a_boot_counter(made: cluster.Cluster) -> None:
    served = made.shell()
    up = cluster.linked_upwards(served, made)
    known = 1
    for reported in (b"9" * 18, b"9" * 18, b"9" * 40, b"-1", b"1e9", "²".encode()):
        for output in cluster.hear(served, up, messages.Ask(1, operations.RAISE_BOOT.name, "", True, reported)):
            if isinstance(output, shell_events.RaiseBootCounter):
                assert output.known <= known + limits.BOOTS_AT_ONCE
                known = output.known + 1
                served.set_boot(known)
    assert known <= 3 * limits.BOOTS_AT_ONCE


# --- requests -------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("kind", "name", "server", "most"),
    [
        (KINDS.SHELL, "", "p1", requests.DOWNWARD_BYTES),
        (KINDS.IC, "icn1", "n1", requests.DOWNWARD_BYTES),
        (KINDS.WS, "ws2", "n1", limits.ASK_BYTES),
    ],
)
def test_unfinished_requests_of_a_connection_use_no_more_memory_than_one_whole_request(
    made: cluster.Cluster, kind: cluster.KINDS, name: str, server: str, most: int
) -> None:
    served = made.mic()
    cluster.come(served, 1, cluster.sid(server), made.hello(kind, name, server))
    part = bytes(limits.ASK_PART_BYTES)
    tracemalloc.start()
    try:
        for number in range(2 * most // len(part)):
            cluster.hear(served, 1, messages.Ask(number % 64, "cfg.upload", "", False, part))
        kept, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert kept < 1.5 * most + 2**20
    served.handle(events.Disconnected(names.LinkId(1), "gone"), 3.0)
    assert not served.asks._incoming


def test_empty_request_parts_use_no_memory(made: cluster.Cluster) -> None:
    served = made.mic()
    cluster.come(served, 1, cluster.sid("n1"), made.hello(KINDS.WS, "ws2", "n1"))
    tracemalloc.start()
    try:
        for _ in range(20_000):
            cluster.hear(served, 1, messages.Ask(1, "cfg.upload", "", False, b""))
        kept, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert kept < 64 * 1024


@pytest.mark.parametrize(
    ("size", "most"),
    [
        (0, limits.REQUESTS_IN_FLIGHT + limits.LONG_POLLS),
        (limits.ASK_WAITING_BYTES + 1, limits.REQUESTS_IN_FLIGHT),
    ],
)
def test_a_connection_has_a_limited_number_of_requests_in_flight(made: cluster.Cluster, size: int, most: int) -> None:
    served = made.mic()
    cluster.come(served, 1, cluster.sid("n1"), made.hello(KINDS.WS, "ws2", "n1"))
    in_flight, busy = 0, 0
    for number in range(40_000):
        outputs = cluster.hear(served, 1, messages.Ask(number, "cfg.status", "", True, bytes(size)))
        in_flight += sum(isinstance(one, requests.RequestReceived) for one in outputs)
        busy += sum(
            isinstance(f, messages.Answer) and f.code == requests.BUSY
            for f in cluster.sent_frames(outputs, messages.Answer)
        )
    assert (in_flight, busy) == (most, 40_000 - most)
    answered = served.answer(names.LinkId(1), 0, "", b"", 1.0)
    assert cluster.sent_frames(answered, messages.Answer)
    again = cluster.hear(served, 1, messages.Ask(40_001, "cfg.status", "", True, bytes(size)))
    assert any(isinstance(one, requests.RequestReceived) for one in again), "an answer makes room for the next"


def test_a_long_response_does_not_crash_the_relay_that_forwards_it(made: cluster.Cluster) -> None:
    served = made.ic()
    up = cluster.linked_upwards(served, made)
    come_as_shell(made, served, 1, "n2")

    def relayed() -> int:
        outputs = cluster.hear(served, up, messages.Ask(7, "status", "id-n2", True, b""))
        (ask,) = cluster.sent_frames(outputs, messages.Ask)
        assert isinstance(ask, messages.Ask)
        return ask.id

    number = relayed()
    cluster.hear(served, 1, messages.Answer(number, "", False, bytes(limits.ASK_PART_BYTES)))
    outputs = cluster.hear(served, 1, messages.Answer(number, "c" * 900_000, True, bytes(100_000)))
    assert all(len(wire.encode(frame)) < limits.FRAME_BYTES for frame in cluster.sent_frames(outputs, messages.Answer))
    number = relayed()
    codes = []
    for _ in range(8):
        outputs = cluster.hear(served, 1, messages.Answer(number, "", False, bytes(limits.ASK_PART_BYTES)))
        codes += [f.code for f in cluster.sent_frames(outputs, messages.Answer) if isinstance(f, messages.Answer)]
    assert codes == [requests.TOO_LARGE]


def test_a_response_counts_only_from_the_recipient_of_the_request(made: cluster.Cluster) -> None:
    served = made.ic()
    up = cluster.linked_upwards(served, made)
    come_as_shell(made, served, 1, "n1")
    come_as_shell(made, served, 2, "n2")
    (ask,) = cluster.sent_frames(cluster.hear(served, up, messages.Ask(7, "status", "id-n2", True, b"")), messages.Ask)
    assert isinstance(ask, messages.Ask)
    assert cluster.hear(served, 1, messages.Answer(ask.id, "", True, b"forged")) == ()
    assert cluster.hear(served, 2, messages.Answer(ask.id + 1, "", True, b"never asked for")) == ()
    (answer,) = cluster.sent_frames(
        cluster.hear(served, 2, messages.Answer(ask.id, "", True, b"true")), messages.Answer
    )
    assert isinstance(answer, messages.Answer)
    assert answer.data == b"true"


# --- offers, bodies -------------------------------------------------------------------------------------------------


def test_more_admissions_than_one_frame_holds_are_offered_in_several(made: cluster.Cluster) -> None:
    many = {
        cluster.sid(f"s{number}"): made.admission(f"s{number}", number, cluster.STATE.PLACED, "north")
        for number in range(100, 3500)
    }
    everything = msgspec.structs.replace(made.content, admissions={**made.admissions, **many})
    raws = sum(len(one.raw) for one in everything.admissions.values())
    served = made.mic()
    served.serve(msgspec.structs.replace(served.served, content=everything), 0.0)
    outputs = cluster.come(served, 1, cluster.sid("n1"), made.hello(KINDS.IC, "icn1", "n1"))
    offers = cluster.sent_frames(outputs, messages.Offer)
    assert raws < limits.FRAME_BYTES or len(offers) > 1
    assert all(len(wire.encode(offer)) <= limits.FRAME_BYTES for offer in offers)
    mirrored = made.ic(mirror.Content(made.trust, admissions={cluster.sid("n1"): made.admissions[cluster.sid("n1")]}))
    up = cluster.linked_upwards(mirrored, made)
    for offer in offers:
        for store in cluster.hear(mirrored, up, offer):
            if isinstance(store, events.Store):
                mirrored.handle(events.StoreResult(store.ticket), 2.0)
    assert mirrored.content.numbers == everything.numbers
    assert len(mirrored.content.admissions) == len(everything.admissions)


def test_offer_frames_fill_from_the_end_so_that_a_target_stays_with_its_record() -> None:
    raws = tuple(bytes([n % 256]) * 700 for n in range(3000))
    parts = chunks.parts(raws)
    assert len(parts) > 1
    assert tuple(raw for part in parts for raw in part) == raws
    assert parts[-1][-2:] == raws[-2:]
    assert chunks.parts((b"x" * limits.FRAME_BYTES,)) == [(b"x" * limits.FRAME_BYTES,)]


def test_a_child_that_sends_endless_offers_is_disconnected(made: cluster.Cluster) -> None:
    served = made.ic()
    come_as_shell(made, served, 1, "n2")
    outputs = cluster.hear(served, 1, messages.Offer((b"",) * 100_000, None))
    assert [type(one) for one in outputs] == [events.Close]


def test_a_bad_offer_of_a_parent_is_one_line_in_the_log(made: cluster.Cluster) -> None:
    served = made.ic()
    up = cluster.linked_upwards(served, made)
    outputs = cluster.hear(served, up, messages.Offer((b"",) * 5_000, None))
    assert len([one for one in outputs if isinstance(one, events.LogEntry)]) == 1


def test_a_child_that_withholds_a_body_does_not_block_the_pull_from_the_parent(made: cluster.Cluster) -> None:
    body = made.body + b" "
    record, target = made.pair(2, encoding.digest_of(body), len(body))
    offer = messages.Offer((record.raw, target.raw), None)
    served = made.ic()
    up = cluster.linked_upwards(served, made)
    come_as_shell(made, served, 1, "n2")
    (pull,) = cluster.sent_frames(cluster.hear(served, 1, offer), messages.Pull)
    assert cluster.sent_frames(cluster.hear(served, up, offer), messages.Pull) == [], "it may be just about to come"
    for now in (4.0, 7.0, 10.0):
        cluster.hear(served, up, messages.Heartbeat(b"", objects.SerialNumbers(), 0), now)
        cluster.hear(served, 1, messages.Heartbeat(b"", objects.SerialNumbers(), 0), now)
        served.handle(events.Tick(), now)
    outputs = cluster.hear(served, up, offer, 10.0)
    assert cluster.sent_frames(outputs, messages.Pull) == [pull]
    assert any(isinstance(one, events.Send) and one.links == (up,) for one in outputs)
    bodies = encoding.BodyCache()
    bodies.add(encoding.digest_of(body), body)
    chunk = bodies.chunk(encoding.digest_of(body), "", 0)
    assert chunk is not None
    (store,) = [one for one in cluster.hear(served, up, chunk, 10.0) if isinstance(one, events.Store)]
    assert store.body == (encoding.digest_of(body), body)


def test_a_child_cannot_hide_an_admission_by_showing_a_later_one(made: cluster.Cluster) -> None:
    later = made.admission("p1", 500, cluster.STATE.PARKED, "")
    served = made.ic()
    come_as_shell(made, served, 1, "n2")
    assert cluster.hear(served, 1, messages.Offer((later.raw,), None)) == ()
    assert served.content.numbers == made.content.numbers
    leaf = made.shell()
    up = cluster.linked_upwards(leaf, made)
    assert cluster.hear(leaf, up, messages.Offer((later.raw,), None)) == (), "of others a server takes none"
    own = made.admission("n1", 501, cluster.STATE.PARKED, "")
    assert any(isinstance(one, events.Store) for one in cluster.hear(leaf, up, messages.Offer((own.raw,), None)))


def test_an_altered_object_or_one_signed_for_another_number_is_rejected(made: cluster.Cluster) -> None:
    served = made.ic()
    up = cluster.linked_upwards(served, made)
    other = made.sign(
        objects.Kind.TARGET,
        objects.Target(1, 1, objects.RevisionPointer(1, names.Digest("f" * 64)), None, names.RolloutId("x"), 9),
    )
    forged_by = cluster.Cluster()
    record, target = forged_by.pair(5, made.digest, len(made.body))
    content = made.content
    assert content.target is not None
    for raws in (
        (other,),
        (record.raw, target.raw),
        (content.target.raw[:-1] + bytes([content.target.raw[-1] ^ 1]),),
        (made.pair(0, made.digest, 1)[1].raw,),
    ):
        outputs = cluster.hear(served, up, messages.Offer(raws, None))
        assert not any(isinstance(one, events.Store | events.Accepted) for one in outputs)
    assert served.content == made.content


@pytest.mark.parametrize("offset", [-1, -(2**63), 2**63, 10**6])
def test_a_pull_of_a_missing_body_gets_no_response(made: cluster.Cluster, offset: int) -> None:
    served = made.ic()
    come_as_shell(made, served, 1, "n2")
    for digest in (made.digest, names.Digest("d" * 64), names.Digest("../../head")):
        assert cluster.hear(served, 1, messages.Pull(digest, "", offset)) == () or offset == 0


def test_a_child_that_pulls_without_end_has_one_chunk_in_flight(made: cluster.Cluster) -> None:
    served = made.ic()
    come_as_shell(made, served, 1, "n2")
    pull = messages.Pull(made.digest, "", 0)
    sent = sum(len(cluster.sent_frames(cluster.hear(served, 1, pull), messages.Chunk)) for _ in range(1000))
    assert sent == 1
    assert len(cluster.sent_frames(served.drained(names.LinkId(1), 2.0), messages.Chunk)) == 1
    assert served.drained(names.LinkId(1), 2.0) == ()


def framed(body: bytes, window_log: int) -> bytes:
    """Return a zstd frame that requests this window size and does not declare its content size."""
    options: dict[int, int] = {
        zstd.CompressionParameter.compression_level: 1,
        zstd.CompressionParameter.window_log: window_log,
        zstd.CompressionParameter.content_size_flag: 0,
    }
    compressor = zstd.ZstdCompressor(options=options)
    return compressor.compress(body) + compressor.flush()


@pytest.fixture(scope="module")
def bomb() -> bytes:
    return framed(bytes(64 * 2**20), 17)


@pytest.mark.parametrize("size", [0, 1, 1000, 2**20])
def test_a_body_never_unpacks_to_more_than_its_record_says(size: int, bomb: bytes) -> None:
    digest = names.Digest("d" * 64)
    before = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    with pytest.raises(errors.ProtocolError, match=f"revision record: {size + 1} bytes"):
        encoding.decode(bomb, None, size)
    with pytest.raises(errors.ProtocolError):
        encoding.Assembly(digest, size).add(messages.Chunk(digest, "", 0, len(bomb), size, bomb), None)
    grown_kib = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss - before
    assert grown_kib < 16 * 1024


def test_a_small_body_cannot_claim_a_large_window() -> None:
    data = framed(b"x" * 100, 27)
    with pytest.raises(errors.ProtocolError):
        encoding.decode(data, None, 100)


@pytest.mark.parametrize("size", [100, 200_000, 3_000_000])
def test_our_own_encoding_always_fits_the_decompression_window(size: int) -> None:
    body = (b"%d," * (size // 8)) % tuple(range(size // 8))
    assert encoding.decode(encoding.encode(body, None), None, len(body)) == body
    base = body[: size // 2] + b"!" + body[size // 2 :]
    assert encoding.decode(encoding.encode(body, base), base, len(body)) == body


# --- logs -----------------------------------------------------------------------------------------------------------


def test_an_unauthenticated_peer_neither_fills_a_log_nor_controls_a_terminal() -> None:
    lines = io.StringIO()
    try:
        logs.configure(lines, form="text")
        log = logs.Log("hop")
        for _ in range(10 * logs.FLOOD_LINES):
            log.warning("link broke the protocol", reason="\x1b[2J\nforged line\u202e")
        log.warning("another phrase")
    finally:
        logs.configure()
    text = lines.getvalue()
    assert len(text.splitlines()) == logs.FLOOD_LINES + 1
    assert all(line.isprintable() for line in text.splitlines())


@pytest.mark.parametrize(
    ("data", "code"),
    [
        (b"\xc1", "protocol"),
        (msgspec.msgpack.encode((5, "0" * 64, "one", ())), "protocol"),
        (msgspec.msgpack.encode((5, "0" * 64, 1, ())), "not_found"),
    ],
    ids=["unreadable", "wrong type", "unknown document"],
)
def test_a_relay_grants_no_restart_permit_for_an_invalid_request(made, data, code):
    served = made.ic()
    come_as_shell(made, served, 1, "n1")
    outputs = cluster.hear(served, 1, messages.Ask(1, operations.PERMIT.name, "", True, data))
    assert [answer.code for answer in cluster.sent_frames(outputs, messages.Answer)] == [code]
