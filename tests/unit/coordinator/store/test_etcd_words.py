"""Tests the pure parts of the etcd backend: addresses, versions, large values and the encoding of transactions."""

import itertools
import pathlib

import hypothesis
import pytest
from hypothesis import strategies as st

from coordinator.runtime.store import engine
from coordinator.store import commands
from coordinator.store.backends.etcd import access, keys, large_values, messages, refusals, transactions
from tiercast import errors
from tiercast_core import names
from tiercast_core.host import disk

OURS = transactions.DataLocation("/p", "root", 7)
GROUP = bytes(large_values.GROUP_BYTES)


def test_addresses_and_versions_are_read_strictly() -> None:
    read = access.parse_address("etcd://10.0.0.1,[fd00::1]:1234,etcd.example:2379/a/b/")
    assert read.endpoints == ("10.0.0.1:2379", "[fd00::1]:1234", "etcd.example:2379")
    assert str(read) == "etcd://10.0.0.1:2379,[fd00::1]:1234,etcd.example:2379/a/b"
    for wrong in ("http://h/p", "etcd://h", "etcd://h/", "etcd://u:p@h/x", "etcd://h,h/x", "etcd://h:0/x",
                  "etcd://h/x?y", "etcd:///x", "etcd://h/x y", "etcd://h/../x//"):  # fmt: skip
        with pytest.raises(errors.UsageError):
            access.parse_address(wrong)
    for good in ("3.4.22", "3.4.33", "3.5.6", "3.5.17", "3.6.0-rc.1", "4.0.0"):
        access.check_version(good, "h:1")
    for bad in ("", "2.3.8", "3.3.27", "3.4.21", "3.5.0", "3.5.5", "none"):
        with pytest.raises(errors.RefusedError, match="version"):
            access.check_version(bad, "h:1")


def test_password_is_never_displayed_or_sent_unencrypted_to_another_machine() -> None:
    far = access.parse_address("etcd://10.0.0.1/x")
    with pytest.raises(errors.UsageError, match="unencrypted"):
        access.validate_credentials(access.Access(far, user="mic", password="s3cret"))
    near = access.Access(access.parse_address("etcd://127.0.0.1/x"), user="mic", password="s3cret")
    assert access.validate_credentials(near) is near
    assert "s3cret" not in repr(near)
    assert access.parse_user("mic:s3:cret\n") == ("mic", "s3:cret")
    for wrong in ("", "mic", "mic:", ":x", "\nmic:x"):
        with pytest.raises(errors.UsageError) as raised:
            access.parse_user(wrong)
        assert "x" not in raised.value.message


def test_backend_settings_are_readable_only_by_their_owner(tmp_path: pathlib.Path) -> None:
    root = disk.DirectoryDisk(tmp_path)
    assert engine.load_etcd_settings(root) is None
    used = access.Access(access.parse_address("etcd://127.0.0.1/x"), "", "mic", "s3cret")
    engine.save_etcd_settings(root, used)
    assert engine.load_etcd_settings(root) == used
    assert (tmp_path / engine.FILE).stat().st_mode & 0o777 == 0o600
    root.write(engine.FILE, b"{")
    with pytest.raises(errors.DamagedError):
        engine.load_etcd_settings(root)
    engine.save_etcd_settings(root, None)
    assert engine.load_etcd_settings(root) is None


@hypothesis.given(
    st.lists(st.binary(max_size=6) | st.binary(max_size=4).map(lambda v: b"\x00\xff" + v), min_size=2, max_size=2)
)
def test_value_encoding_round_trips_and_preserves_order(values: list[bytes]) -> None:
    one, other = values
    assert [large_values.decode_value(large_values.encode_value(value)) for value in values] == values
    assert (large_values.encode_value(one) < large_values.encode_value(other)) == (one < other)


@hypothesis.given(st.lists(st.integers(0, 400_000), max_size=8))
def test_large_values_are_replaced_by_references_without_loss(sizes: list[int]) -> None:
    puts = tuple(commands.put(b"%d" % at, bytes([at]) * size) for at, size in enumerate(sizes))
    parted = large_values.move_large_values_to_chunks(commands.Txn(success=puts), GROUP)
    assert all(len(piece) <= large_values.PIECE_BYTES for piece in parted.pieces)
    assert bool(parted.pieces) <= (sum(sizes) > large_values.INLINE_BYTES // 2)
    for put, stored in zip(puts, parted.txn.success, strict=True):
        assert isinstance(stored, commands.Put)
        found = large_values.decode_value(stored.value)
        if isinstance(found, large_values.ChunkReference):
            found = parted.pieces[found.piece][found.offset : found.offset + found.size]
        assert found == put.value
    assert (
        sum(len(one.value) for one in parted.txn.success if isinstance(one, commands.Put)) <= large_values.INLINE_BYTES
    )


def test_value_that_tiercast_did_not_write_is_reported_as_damage() -> None:
    for broken in (b"\x00\xff", b"\x00\xffR", b"\x00\xffX12345678901234567890", b"\x00\xffR" + bytes(40)):
        with pytest.raises(errors.DamagedError):
            large_values.decode_value(broken)


def allowed(request: messages.Message, room: int = transactions.MAX_OPERATIONS) -> bool:
    """Apply etcd's rule: the operations of one nesting level reduce the limit of the levels below it."""
    branches = [request.get("success", []), request.get("failure", [])]
    width = max(len(request.get("compare", [])), *map(len, branches))
    below = [one["request_txn"] for one in itertools.chain(*branches) if "request_txn" in one]
    return width <= room and all(allowed(one, room - width) for one in below)


def puts_in(requests: list[messages.Message]) -> list[bytes]:
    found = []
    for one in requests:
        if "request_put" in one:
            found.append(one["request_put"]["key"])
        elif "request_txn" in one and not one["request_txn"].get("compare"):
            found += puts_in(one["request_txn"]["success"])
    return found


@hypothesis.given(st.integers(0, 3900), st.integers(0, 200), st.integers(0, transactions.COMPARES), st.integers(0, 1))
@hypothesis.settings(max_examples=40)
def test_many_operations_are_nested_within_etcds_limits(done: int, else_done: int, compared: int, known: int) -> None:
    request = commands.RequestId(1, 2, 2) if known else None
    compare = (commands.compare_absent(b"c"),) * compared
    success = tuple(commands.put(b"s%d" % at, b"") for at in range(done))
    failure = tuple(commands.put(b"f%d" % at, b"") for at in range(else_done))
    query = transactions.encode(large_values.ChunkedTxn(commands.Txn(compare, success, failure, request)), OURS)
    assert allowed(query)
    root = keys.KeyLayout("/p", "root")
    assert puts_in(query["success"])[known:] == [root.to_etcd_key(put.key) for put in success]
    inner = query["failure"][-1]["request_txn"]["success"]
    assert puts_in(inner)[known:] == [root.to_etcd_key(put.key) for put in failure]
    # etcd's quota check ignores nested transactions.
    assert not done or "request_put" in query["success"][known]


def test_etcd_error_shows_whether_the_request_may_have_been_executed() -> None:
    fates = {
        "etcdserver: no leader": refusals.ErrorOutcome.NOT_NOW,
        "etcdserver: request timed out": refusals.ErrorOutcome.UNKNOWN,
        "etcdserver: leader changed": refusals.ErrorOutcome.UNKNOWN,
        "etcdserver: mvcc: database space exceeded": refusals.ErrorOutcome.REFUSED,
        "etcdserver: invalid auth token": refusals.ErrorOutcome.LOGIN,
        'connection error: desc = "remote error: tls: bad certificate"': refusals.ErrorOutcome.NOT_NOW,
        "what nobody has ever heard of": refusals.ErrorOutcome.UNKNOWN,
    }
    assert {text: refusals.classify(messages.ErrorResponse(14, text)).fate for text in fates} == fates


def test_watch_resumes_with_a_new_token_only_if_the_token_was_rejected() -> None:
    assert refusals.needs_login("rpc error: code = Unauthenticated desc = etcdserver: invalid auth token")
    assert refusals.needs_login("etcdserver: revision of auth store is old")
    assert not refusals.needs_login("rpc error: code = PermissionDenied desc = etcdserver: permission denied")


def test_user_keys_never_collide_with_internal_keys() -> None:
    root = keys.KeyLayout("/p", "root")
    ours = [
        root.session_key(1),
        root.request_key(1, 2),
        root.chunk_key(GROUP, 3),
        root.chunk_users_key(GROUP),
    ]
    assert not [key for key in ours if key.startswith(root.to_etcd_key(b""))]
    assert root.to_store_key(root.to_etcd_key(b"/config/target")) == b"/config/target"
    assert root.range_end(commands.EVERY_KEY_END) == root.range_end(b"") > root.to_etcd_key(b"\xff" * 1024)
    assert names.ClusterId("c") == keys.Guard(1, names.ClusterId("c"), "r").cluster
