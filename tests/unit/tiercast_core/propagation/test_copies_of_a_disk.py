"""Which of two machines keeps a server's identity after the server's disk has been copied or moved."""

import msgspec
import pytest

from tests.unit.tiercast_core.propagation import greeted_parent
from tiercast_core import names
from tiercast_core.hop import claims
from tiercast_core.host import machine_record
from tiercast_core.propagation.parent import machines, publisher, seniority
from tiercast_core.propagation.protocol import events, messages, objects

SERVER = names.ServerId("s1")
ORIGINAL = messages.Claim("first", "boot 1")
COPY = messages.Claim("second", "boot 2", 1, on_probation=True, label="copy")
SUCCESSOR = msgspec.structs.replace(COPY, on_probation=False)
FACTS = machine_record.Facts("/var/lib/tiercast", "id", "uuid", ("aa", "bb"))


def booted(claim, boot):
    return msgspec.structs.replace(claim, boot=boot)


@pytest.mark.parametrize(
    ("held", "new", "is_replaced"),
    [
        (ORIGINAL, COPY, False),
        (COPY, ORIGINAL, True),
        (SUCCESSOR, ORIGINAL, False),
        (ORIGINAL, booted(ORIGINAL, "next"), True),
        (COPY, messages.Claim("third", "boot 3", 2, on_probation=True), False),
        (ORIGINAL, messages.Claim("copied before the first start", "boot 4"), False),
        (ORIGINAL, None, True),
    ],
)
def test_the_rank_of_a_machine_decides_whether_it_replaces_a_connected_one(held, new, is_replaced):
    assert seniority.IdentityArbiter().new_machine_wins(SERVER, held, new) is is_replaced


def test_of_two_identical_machines_the_one_that_was_connected_first_stays():
    rule, twin = seniority.IdentityArbiter(), booted(ORIGINAL, "twin")
    assert rule.new_machine_wins(SERVER, ORIGINAL, twin)
    assert rule.new_machine_wins(SERVER, twin, ORIGINAL)
    assert not rule.new_machine_wins(SERVER, ORIGINAL, twin)


def greet(parent, claim, now):
    """Return the reasons for which the parent rejects the machine."""
    parent.links += 1
    link, shell = names.LinkId(parent.links), messages.ChildKind.SHELL
    hello = messages.Hello(
        1,
        greeted_parent.CLUSTER,
        shell,
        "",
        1,
        objects.SerialNumbers(),
        "",
        b"",
        None,
        claim=claim,
        max_protocol=messages.PROTOCOL,
    )
    parent.publisher.handle(events.ChildConnected(link, SERVER, events.NO_PROOF), now)
    outputs = parent.publisher.handle(events.FrameReceived(link, hello), now)
    frames = [one.frame for one in outputs if isinstance(one, events.Send)]
    return [frame.reason for frame in frames if isinstance(frame, messages.Bye)]


def test_a_parent_rejects_a_copy_once_the_original_has_responded():
    parent = greeted_parent.Parent()
    greet(parent, ORIGINAL, 0.0)
    assert greet(parent, COPY, 1.0) == [publisher.CONTESTED]
    parent.publisher.handle(
        events.FrameReceived(names.LinkId(1), messages.Heartbeat(b"", objects.SerialNumbers(), 0)), 1.5
    )
    assert greet(parent, COPY, 2.0) == [seniority.REJECTED]
    assert [child.warning for child in parent.publisher.children.values()] == [
        seniority.duplicate_machine_warning(COPY)
    ]
    assert parent.linked() == [1]


def test_a_moved_disk_connects_when_the_connection_of_its_dead_machine_has_timed_out():
    parent = greeted_parent.Parent()
    greet(parent, ORIGINAL, 0.0)
    assert greet(parent, COPY, 1.0) == greet(parent, COPY, 3.0) == [publisher.CONTESTED]
    parent.publisher.handle(events.Tick(), 6.0)
    assert greet(parent, COPY, 6.5) == []
    assert parent.linked() == [4]


def test_the_coordinator_ignores_a_copy_at_another_parent_until_the_original_disconnects():
    table, (first, second) = machines.ConnectedMachines(), map(names.LinkId, (1, 2))
    assert table.record_connect(second, SERVER, COPY, 0.0) == []
    assert table.record_connect(first, SERVER, ORIGINAL, 1.0) == [second]
    assert (table.is_duplicate_machine(SERVER, COPY), table.is_duplicate_machine(SERVER, ORIGINAL)) == (
        True,
        False,
    )
    assert table.promote_ignored_machines(2.0) == table.take_duplicates_to_reject(2.0) == []
    assert table.take_duplicates_to_reject(1.0 + machines.PROOF_S) == [((second, SERVER), COPY)]
    table.retain(first)
    assert table.promote_ignored_machines(20.0) == [second]
    assert not table.ignored
    assert not table.is_duplicate_machine(SERVER, COPY)


@pytest.mark.parametrize(
    ("change", "is_other"),
    [
        ({"machine_id": "other"}, True),
        ({"product_uuid": "other"}, True),
        ({"interfaces": ("cc",)}, True),
        ({"directory": "/srv/copy"}, True),
        ({"interfaces": ("bb", "cc")}, False),
        ({"product_uuid": "", "interfaces": ()}, False),
    ],
)
def test_a_directory_is_on_probation_only_on_another_machine(tmp_path, monkeypatch, change, is_other):
    monkeypatch.setattr(machine_record, "read_facts", lambda _root: FACTS)
    machine_record.store(tmp_path, machine_record.current(tmp_path, SERVER))
    before = claims.read(tmp_path, SERVER)
    monkeypatch.setattr(machine_record, "read_facts", lambda _root: msgspec.structs.replace(FACTS, **change))
    after = claims.read(tmp_path, SERVER)
    assert (after.on_probation, after.machine != before.machine) == (is_other, is_other)
    assert not claims.read(tmp_path, names.ServerId("joined again")).on_probation


def test_virtual_interfaces_count_only_on_a_machine_without_others(tmp_path):
    for name, address in {
        "lo": "00:00:00:00:00:00",
        "bridge": "02:00:00:00:00:01",
        "eth0": "52:54:00:00:00:07",
    }.items():
        (tmp_path / "sys/class/net" / name).mkdir(parents=True)
        (tmp_path / "sys/class/net" / name / "address").write_text(f"{address}\n")
    assert len(machine_record.read_facts(tmp_path, tmp_path).interfaces) == 2
    (tmp_path / "sys/class/net/eth0/device").mkdir()
    assert machine_record.read_facts(tmp_path, tmp_path).interfaces == ("52:54:00:00:00:07",)
