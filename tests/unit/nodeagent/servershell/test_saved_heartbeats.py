"""A server agent remembers the positions of the store that it has seen."""

import pytest

from nodeagent.servershell import saved_heartbeats
from tiercast_core import names
from tiercast_core.host import disk
from tiercast_core.propagation import store_signs
from tiercast_core.propagation.protocol import objects
from tiercast_core.trust import authority, signing

pytestmark = pytest.mark.anyio
AUTHORITY = authority.create_authority(names.ClusterId("acme"), 1_700_000_000.0)
KEYRING = signing.Keyring.from_trusted_bundle(AUTHORITY.initial_trust_bundle(), names.ClusterId("acme"))
POINT = objects.StorePoint("group", 7, 3)


def start(directory):
    seen = store_signs.TermHeartbeats()
    return seen, saved_heartbeats.SavedHeartbeats(disk.DirectoryDisk(directory), seen, KEYRING)


@pytest.mark.parametrize("content", [None, b"", b"\xc1", b"\x91\xc4\x01x"])
async def test_a_position_outlasts_a_restart_and_replaces_a_damaged_file(tmp_path, content):
    if content is not None:
        (tmp_path / saved_heartbeats.FILE).write_bytes(content)
    seen, saved = start(tmp_path)
    assert seen.points == ()
    heartbeat = objects.CoordinatorHeartbeat(1, 5, 1, names.Serial(1, 1), names.Serial(1, 1), 0.0, POINT)
    seen.record(heartbeat, AUTHORITY.signer().sign(objects.Kind.FRESH, objects.encode(heartbeat)))
    await saved.save()
    assert start(tmp_path)[0].points == (POINT,)


async def test_nothing_is_written_without_a_new_position(tmp_path):
    await start(tmp_path)[1].save()
    assert not list(tmp_path.iterdir())
