"""When a restore is refused, what an isolated copy trusts, and what the export of a backup prints."""

import io
import json

import pytest
from click import testing

from coordinator.mic import passing_on
from coordinator.runtime import server_state
from coordinator.runtime.store import adoption, handover, isolated_copy, recovery
from coordinator.state import bootstrap, keys
from coordinator.store import commands, mvcc
from coordinator.store.backends.raft import log
from coordinator.store.backends.raft.disk import snapshot
from tests.support import mic_world
from tiercast import errors
from tiercast.common import clock, settings
from tiercast_cli.local.coordinator import backup_export
from tiercast_core import names
from tiercast_core.document import initial_document
from tiercast_core.hop import restore_guard
from tiercast_core.host import backup_archive, disk
from tiercast_core.propagation import coordinator_probe, mirror
from tiercast_core.propagation.protocol import events, messages
from tiercast_core.trust import authority, signing, tokens

State = coordinator_probe.State
CLUSTER = names.ClusterId("0123456789abcdef")
PASSPHRASE = "a few words for the archive"


def document(address="10.1.0.11"):
    return initial_document.basic_document(
        server="c1", address=address, site="central", master_domain="main", fqdn="main.example"
    )


def observe(states_at):
    """Probe once a second. Return whether the system counts as working, and after how many seconds."""
    observation = coordinator_probe.Observation(0.0)
    for now in range(100):
        states = {events.Parent(f"c{n}", f"10.1.0.{n}", 7401): one for n, one in enumerate(states_at(now))}
        observation.record_round(states, now, now)
        if observation.is_finished:
            return observation.witness is not None, now
    raise AssertionError("the observation does not end")


@pytest.mark.parametrize(
    ("states_at", "expected"),
    [
        pytest.param(lambda _: [], (False, 0), id="nobody responds"),
        pytest.param(lambda _: [State.NEEDS_RECOVERY], (False, 0), id="the only coordinator needs recovery"),
        pytest.param(lambda _: [State.NEEDS_RECOVERY, State.FOLLOWING], (False, 10), id="the leader needs recovery"),
        pytest.param(lambda _: [State.STANDBY], (False, 10), id="no quorum"),
        pytest.param(lambda s: [State.ACTIVE if s < 5 else State.STANDBY], (False, 17), id="the quorum was just lost"),
        pytest.param(lambda _: [State("this identity is revoked")], (True, 7), id="any other denial"),
        pytest.param(lambda _: [State.FOLLOWING], (True, 7), id="the leader cannot be reached"),
        pytest.param(lambda _: [State.NEEDS_RECOVERY, State.ACTIVE], (True, 7), id="one member is outdated"),
        pytest.param(lambda s: [State.STANDBY if s < 9 else State.ACTIVE], (True, 16), id="a failover"),
        pytest.param(lambda s: [] if 0 < s < 12 else [State.ACTIVE], (True, 12), id="a restart"),
    ],
)
def test_only_a_coordinator_that_stays_active_counts_as_working(states_at, expected):
    assert observe(states_at) == expected


def probe(machine):
    hello = restore_guard._Exchange(mic_world.CLUSTER)._hello
    machine.handle(events.ChildConnected(1, "id-spare"), 0.0)
    (sent,) = [one for one in machine.handle(events.FrameReceived(1, hello), 0.0) if isinstance(one, events.Send)]
    assert isinstance(sent.frame, messages.Bye)
    return State(sent.frame.reason)


@pytest.mark.anyio
async def test_a_coordinator_that_needs_recovery_or_moves_its_store_is_not_active():
    world = mic_world.World()
    mic, _tree = await world.open()
    assert probe(mic.machine) is State.ACTIVE
    handing_over = passing_on.HandoverServer(mic_world.CLUSTER, mic.ctx.deps.server_id, mic.ctx.state, world.clock)
    assert probe(handing_over.machine) is State.STANDBY
    mic.ctx.require_recovery(mic.ctx.state.version, "a server has a newer revision")
    assert probe(mic.machine) is State.NEEDS_RECOVERY
    restarted, _tree = await world.open()
    assert probe(restarted.machine) is State.NEEDS_RECOVERY


def test_a_damaged_check_keeps_the_server_from_starting(tmp_path):
    root = disk.DirectoryDisk(tmp_path)
    root.write(restore_guard.FILE, b"")
    with pytest.raises(errors.DamagedError):
        restore_guard.check_first_start(root, clock.SystemClock())
    restore_guard.schedule_check(root, (), ())
    restore_guard.check_first_start(root, clock.SystemClock())


@pytest.mark.parametrize(
    ("in_document", "own", "expected"),
    [
        ("10.1.0.11", ["10.1.0.50"], "10.1.0.50"),
        ("10.1.0.11", ["10.1.0.11"], "127.0.0.1"),
        ("10.1.0.11", ["10.1.0.50", "10.2.0.50"], "127.0.0.1"),
        ("auto", [], "127.0.0.2"),
    ],
)
def test_an_isolated_copy_takes_an_address_that_the_system_does_not_use(in_document, own, expected):
    assert isolated_copy.choose_address(document(in_document), "", own) == expected


@pytest.mark.parametrize("given", ["FD00:0::11", "::"])
def test_an_isolated_copy_cannot_be_given_an_address_of_the_system(given):
    with pytest.raises(errors.UsageError):
        isolated_copy.choose_address(document("fd00::11"), given, [])


def test_an_isolated_copy_and_the_system_reject_what_the_other_has_signed(tmp_path):
    env = handover.StoreEnv(settings.ServerDirectoryLayout(tmp_path), clock.SystemClock(), clock.SystemRandom())
    original = authority.create_authority(CLUSTER, env.clock.wall())
    original.save(disk.DirectoryDisk(tmp_path))
    first = bootstrap.FirstServer("id-c1", "c1")
    seed = bootstrap.create_signed_seed(original, first, document(), tokens.new_token(env.random), env.clock.wall())
    state = adoption.with_puts(mvcc.State(), (commands.put(keys.revision_record_key(1), seed.record),))
    manifest = backup_archive.Manifest(CLUSTER, "c1", names.Version(1, 1), 0.0, {}, 0, ())

    isolated_copy.create(env, manifest, recovery.StoredState(state, log.NOTHING), document(), "10.1.0.50")

    copy = server_state.load(env.layout, env.clock)
    of_system = signing.Keyring.from_trusted_bundle(seed.trust, CLUSTER)
    (admission,) = copy.content.admissions.values()
    assert admission.content.server_id != first.server_id
    assert {one.address for one in admission.content.parents} == {"10.1.0.50"}
    for signed in (copy.content.target, admission):
        with pytest.raises(errors.SignatureError):
            mirror.verify(signed.raw, of_system)
    with pytest.raises(errors.SignatureError):
        of_system.verify_update(copy.content.trust.raw)
    with pytest.raises(errors.SignatureError):
        mirror.verify(seed.admission, signing.Keyring(CLUSTER, copy.content.trust.content))


@pytest.fixture(scope="module")
def archive():
    values = {b"/kv/app/a": b"1", b"/kv/app/b": b"\xff", b"/kv/other": b"", b"/kv-history/x": b"", b"/private/x": b""}
    return to_archive(values)


def to_archive(values):
    state = adoption.with_puts(mvcc.State(), tuple(commands.put(key, value) for key, value in values.items()))
    data = b"".join(snapshot.encode(snapshot.Header(snapshot.FORMAT, CLUSTER, log.NOTHING, ()), state))
    manifest, output = backup_archive.Manifest(CLUSTER, "c1", names.Version(1, 1), 0.0, {}, len(data), ()), io.BytesIO()
    backup_archive.write(output, PASSPHRASE, manifest, [[data]])
    return output.getvalue()


def export(tmp_path, data, *words):
    (tmp_path / "hq.tcb").write_bytes(data)
    words = [str(tmp_path / "hq.tcb"), *words, "--passphrase-file", "-"]
    return testing.CliRunner().invoke(backup_export.export, words, input=f"{PASSPHRASE}\n")


def test_an_export_has_only_the_keys_of_users(tmp_path, archive):
    assert list(map(json.loads, export(tmp_path, archive).stdout.splitlines())) == [
        {"key": "/kv/app/a", "value": "1"},
        {"key": "L2t2L2FwcC9i", "value": "/w==", "encoding": "base64"},
        {"key": "/kv/other", "value": ""},
    ]


def test_an_export_has_the_types_of_a_folder_in_the_line_of_a_key(tmp_path):
    data = to_archive({b"/kv/till/tax": b"19", b"/kv/till/.types-0-tax=s/": b""})
    key = {"key": "/kv/till/tax", "value": "19"}
    assert json.loads(export(tmp_path, data).stdout) == key | {"types": {"/kv/till/": {"tax": "string"}}}
    assert json.loads(export(tmp_path, data, "--base").stdout) == key


def test_an_export_has_the_schema_and_the_sections_of_a_whole_folder(tmp_path):
    sections = [{"selector": "site:b1", "values": {"tax": "7"}}]
    records = {b"/kv-schemas/till/": b"{}", b"/kv-sites/till/": json.dumps(sections).encode()}
    data, key = to_archive({b"/kv/till/tax": b"19"} | records), {"key": "/kv/till/tax", "value": "19"}
    for words, lines in (
        (("till/",), [{"folder": "/kv/till/", "schema": {}, "sections": sections}, key]),
        (("till/t", "--base"), [key]),
        (("other/",), []),
    ):
        done = export(tmp_path, data, *words)
        assert (done.exit_code, list(map(json.loads, done.stdout.splitlines()))) == (0, lines)
    assert isinstance(export(tmp_path, data, "till/t").exception, errors.RefusedError)


@pytest.mark.parametrize("prefix", ["/", "/kv", "/private/"])
def test_an_export_rejects_a_prefix_outside_the_keys_of_users(tmp_path, archive, prefix):
    assert isinstance(export(tmp_path, archive, prefix).exception, errors.UsageError)


def test_an_export_of_a_truncated_archive_prints_no_key(tmp_path, archive):
    result = export(tmp_path, archive[:-1])
    assert (type(result.exception), result.stdout) == (errors.DamagedError, "")
