"""`server join` and `import-keys`, killed at every write: a second run finishes, and no machine has become
two servers.
"""

import pathlib
from collections.abc import Callable

import pytest

from nodeagent.main import join_client, join_server
from tests.support import mic_world
from tiercast import errors
from tiercast.common import settings
from tiercast_cli.local.coordinator import key_backup
from tiercast_core import names
from tiercast_core.host import disk
from tiercast_core.propagation.protocol import join_messages, objects
from tiercast_core.trust import authority, certificates, join_lines, passphrases, signing

WALL = 1_700_000_000.0
CLUSTER = names.ClusterId("acme")
PLACE = join_client.ServerAddress("10.0.0.1", 7401)
LINE = join_lines.JoinToken("0" * 64, "1" * 16, "2" * 64)
PASSPHRASE = "correct horse battery staple"
WANTED = join_server.JoinOptions(LINE, (PLACE,), 0.0)


class KilledError(BaseException):
    """The command ends here."""


class Killing:
    """Ends the command before, or right after, its n-th act on the disk."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.points = 0
        self.until = 0
        for name in ("write", "remove"):
            self._patch(monkeypatch, name, getattr(disk.DirectoryDisk, name))

    def _patch(self, monkeypatch: pytest.MonkeyPatch, name: str, act: Callable[..., None]) -> None:
        def acts(one: disk.DirectoryDisk, *given: object) -> None:
            self.point()
            act(one, *given)
            self.point()

        monkeypatch.setattr(disk.DirectoryDisk, name, acts)

    def point(self) -> None:
        self.points += 1
        if self.points == self.until:
            raise KilledError

    def at(self, until: int) -> None:
        self.points, self.until = 0, until


class Mic:
    """Gives a line to the first key that asks, and to that key again and again."""

    def __init__(self) -> None:
        self.held = authority.create_authority(CLUSTER, WALL)
        self.keys: dict[str, names.ServerId] = {}

    def granted(
        self, _wanted: join_server.JoinOptions, key_pem: bytes, _means: join_server.Dependencies
    ) -> tuple[join_client.ServerAddress, names.ClusterId, join_messages.Grant]:
        key = certificates.key_digest(certificates.private_key(key_pem).public_key())
        if self.keys and key not in self.keys:
            raise errors.NotAllowedError("this join line was used by another key")
        server = self.keys.setdefault(key, names.ServerId("id-n1"))
        admission = objects.Admission(
            1, 5, server, key, objects.AdmissionState.PARKED, names.ServerName("n1"), names.SiteName(""), ()
        )
        pem = authority.issue_server_certificate(self.held, server, certificates.public_pem(key_pem), WALL)
        raw = self.held.signer().sign(objects.Kind.ADMISSION, objects.encode(admission))
        grant = join_messages.Grant(
            server, admission.name, "parked", pem, self.held.ca_pem, self.held.initial_trust_bundle(), raw,
            ((PLACE.address, PLACE.port),),
        )  # fmt: skip
        return PLACE, CLUSTER, grant


def means() -> join_server.Dependencies:
    return join_server.Dependencies(mic_world.Clock(), mic_world.Random(), lambda _s: None, lambda _text: None)


@pytest.fixture
def killing(monkeypatch: pytest.MonkeyPatch) -> Killing:
    return Killing(monkeypatch)


def test_a_join_killed_at_any_write_can_be_repeated_and_gives_the_same_server(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch, killing: Killing
) -> None:
    first = Mic()
    monkeypatch.setattr(join_server, "_obtain_grant", first.granted)
    join_server.join(settings.ServerDirectoryLayout(tmp_path / "whole"), WANTED, means())
    points = killing.points
    assert points >= 14
    for until in range(1, points + 1):
        mic, layout = Mic(), settings.ServerDirectoryLayout(tmp_path / str(until))
        monkeypatch.setattr(join_server, "_obtain_grant", mic.granted)
        killing.at(until)
        with pytest.raises(KilledError):
            join_server.join(layout, WANTED, means())
        killing.at(0)
        joined = join_server.join(layout, WANTED, means())
        assert (joined.server_id, joined.name) == ("id-n1", "n1"), until
        assert len(mic.keys) <= 1, until
        root = disk.DirectoryDisk(layout.root)
        identity = authority.Identity.load(root)
        assert identity.key_digest in mic.keys
        signing.Keyring.from_trusted_bundle(root.read(authority.TRUST_FILE) or b"", CLUSTER)
        for name in (authority.ADMISSION_FILE, authority.JOINED_FILE, join_server.LINE_FILE):
            assert root.read(name), (until, name)
        assert root.read(join_server.KEY_FILE) is None
        assert join_server.join(layout, WANTED, means()).again


def test_an_interrupted_restore_of_keys_finishes_when_it_is_repeated(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch, killing: Killing
) -> None:
    monkeypatch.setattr(passphrases, "COST", 2**10)
    layout = settings.ServerDirectoryLayout(tmp_path / "old")
    root = disk.DirectoryDisk(layout.root)
    held = authority.create_authority(CLUSTER, WALL)
    held.save(root)
    authority.create_identity(held, names.ServerId("id-c1"), WALL).save(root)
    root.write(authority.TRUST_FILE, held.initial_trust_bundle())
    copy = tmp_path / "c1.keys"
    key_backup.export(layout, copy, PASSPHRASE, mic_world.Clock())
    killing.at(0)
    data = copy.read_bytes()
    key_backup.restore(settings.ServerDirectoryLayout(tmp_path / "whole"), data, PASSPHRASE.encode())
    points = killing.points
    for until in range(1, points + 1):
        target = settings.ServerDirectoryLayout(tmp_path / f"new{until}")
        killing.at(until)
        with pytest.raises(KilledError):
            key_backup.restore(target, data, PASSPHRASE.encode())
        killing.at(0)
        try:
            key_backup.restore(target, data, PASSPHRASE.encode())
        except errors.InUseError:
            assert until == points, "whole by then"
        for name, kept in _files(layout.root):
            assert (target.root / name).read_bytes() == kept, (until, name)


def _files(root: pathlib.Path) -> list[tuple[str, bytes]]:
    below = root / "identity"
    return [(str(one.relative_to(root)), one.read_bytes()) for one in below.rglob("*") if one.is_file()]
