"""Files of an identity that a power cut left empty are written again from the ledger, or the server names the file."""

import pathlib

import pytest

from nodeagent.main import repair_identity, run_server
from nodeagent.servershell import shell
from tiercast import errors
from tiercast.common import settings
from tiercast_core import names
from tiercast_core.hop import ledger
from tiercast_core.host import disk
from tiercast_core.propagation.protocol import objects
from tiercast_core.trust import authority

CLUSTER, SERVER, WALL = names.ClusterId("acme"), names.ServerId("id-a1"), 1_700_000_000.0
FILES = (authority.TRUST_FILE, authority.ADMISSION_FILE, authority.JOINED_FILE)


@pytest.fixture
def joined_server(tmp_path: pathlib.Path) -> settings.ServerDirectoryLayout:
    """A server that has joined, and was started once."""
    keys = authority.create_authority(CLUSTER, WALL)
    parents = (objects.ParentAddress(names.ServerName("c1"), "10.1.0.11", 7401),)
    admission = objects.Admission(
        1,
        1,
        SERVER,
        "",
        objects.AdmissionState.PLACED,
        names.ServerName("a1"),
        names.SiteName("north"),
        parents,
    )
    bundle = authority.EnrollmentBundle(
        authority.create_identity(keys, SERVER, WALL),
        keys.initial_trust_bundle(),
        keys.signer().sign(objects.Kind.ADMISSION, objects.encode(admission)),
        (("10.1.0.11", 7401),),
    )
    layout = settings.ServerDirectoryLayout(str(tmp_path / "a1"))
    run_server.adopt(layout, bundle)
    repair(layout)
    return layout


def repair(layout: settings.ServerDirectoryLayout) -> ledger.ConfigCache:
    cache = shell.open_cache(layout)
    repair_identity.repair(layout, authority.Identity.load(disk.DirectoryDisk(layout.root)), cache)
    return cache


@pytest.mark.parametrize("empty", [*((one,) for one in FILES), FILES], ids=[*FILES, "all"])
def test_an_emptied_file_is_as_it_was_after_the_next_start(
    joined_server: settings.ServerDirectoryLayout, empty: tuple[str, ...]
) -> None:
    before = {name: (joined_server.root / name).read_bytes() for name in FILES}
    for name in empty:
        (joined_server.root / name).write_bytes(b"")
    repair(joined_server)
    assert {name: (joined_server.root / name).read_bytes() for name in FILES} == before


@pytest.mark.parametrize("name", [authority.TRUST_FILE, authority.ADMISSION_FILE])
def test_a_file_without_a_copy_is_named(joined_server: settings.ServerDirectoryLayout, name: str) -> None:
    (joined_server.root / name).write_bytes(b"")
    for one in joined_server.ledger.glob("*"):
        if one.is_file():
            one.write_bytes(b"")
    with pytest.raises(errors.DamagedError, match=name):
        repair(joined_server)


def test_a_lost_ledger_is_begun_anew_from_the_identity(joined_server: settings.ServerDirectoryLayout) -> None:
    (joined_server.ledger / ledger.HEAD).write_bytes(b"")
    assert len(repair(joined_server).load().objects) == 2
