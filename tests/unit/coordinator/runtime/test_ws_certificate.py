"""Which HTTPS certificate a web role keeps, and when it wants another one, while CAs follow each other."""

import pathlib
from collections.abc import Sequence

import pytest

from coordinator.runtime import server_state
from coordinator.runtime.roles import ws_certificate
from nodeagent.supervision import launcher
from tests.support import mic_world
from tiercast_core import names, role
from tiercast_core.hop import credentials, mic_client
from tiercast_core.host import disk
from tiercast_core.propagation import mirror
from tiercast_core.propagation.protocol import messages
from tiercast_core.trust import authority, certificates, signing

pytestmark = pytest.mark.anyio
ADDRESS = "10.1.0.11"


class Stand:
    """A server with a web role, its directory and its clock; MIC is away."""

    def __init__(self, root: pathlib.Path) -> None:
        self.clock = mic_world.Clock()
        self.first = authority.create_authority(mic_world.CLUSTER, self.clock.wall())
        self.next = self.first.with_new_ca(self.clock.wall())
        self.disk = disk.DirectoryDisk(root)
        self.state = root / "state" / "ws1"
        self.state.mkdir(parents=True)
        self.own = credentials.Credentials(self.identity(self.first), self.clock, [self.first.ca_pem])

    def identity(self, of: authority.Authority) -> authority.Identity:
        return authority.create_identity(of, mic_world.FIRST, self.clock.wall())

    def certificate(self) -> ws_certificate.CertificateManager:
        raw = self.first.initial_trust_bundle()
        body = signing.Keyring.from_trusted_bundle(raw, mic_world.CLUSTER).body
        content = mirror.Content(mirror.SignedTrust(raw, body))
        local_state = server_state.ServerState(self.disk, self.own.identity, raw, content, None, self.own)
        context = self.context()
        link = mic_client.Upstream(
            local_state.subscriber_identity(messages.ChildKind.WS, context),
            content,
            local_state.driver_env(context),
        )
        return ws_certificate.CertificateManager(context, local_state, link)

    def context(self) -> role.Context:
        place = str(self.state)
        return role.Context(
            role=names.RoleName("ws1"),
            server=names.ServerName("c1"),
            site=names.SiteName("central"),
            address=ADDRESS,
            node_directory=place,
            state_directory=place,
            server_directory=str(self.state.parent.parent),
            log_path="",
            socket="",
            clock=self.clock,
            random=mic_world.Random(),
            launcher=launcher.LinuxLauncher(),
            view=lambda: role.View(names.NO_VERSION, names.Digest(""), b""),
            changed=lambda: None,
            background=lambda _act: None,
        )

    def put(self, of: authority.Authority, addresses: Sequence[str] = (ADDRESS,)) -> None:
        """What an earlier start, or somebody, has left in the directory."""
        key = certificates.new_key()
        made = authority.issue_https(of, certificates.public_pem(key), addresses, ["c1"], self.clock.wall())
        kept = disk.DirectoryDisk(self.state)
        kept.write(ws_certificate.KEY_FILE, key)
        kept.write(ws_certificate.CERTIFICATE_FILE, made)


@pytest.fixture
def stand(tmp_path: pathlib.Path) -> Stand:
    return Stand(tmp_path)


async def test_one_of_an_older_ca_is_shown_as_long_as_that_counts_and_another_is_wanted(stand: Stand) -> None:
    """The name of the CA was compared, which all of them share: it stayed for half a year."""
    stand.put(stand.first)
    one = stand.certificate()
    kept = one.load_saved()
    assert kept is not None
    assert not one.needs_renewal(kept)
    stand.own.trust((stand.first.ca_pem, stand.next.ca_pem))
    stand.own.renew(stand.identity(stand.next))
    assert one.load_saved() == kept
    assert one.needs_renewal(kept)
    stand.own.trust((stand.next.ca_pem,))
    assert one.load_saved() is None


async def test_one_of_a_foreign_ca_of_the_same_name_is_not_shown(stand: Stand) -> None:
    foreign = authority.create_authority(mic_world.CLUSTER, stand.clock.wall())
    stand.put(foreign)
    assert stand.certificate().load_saved() is None


async def test_a_server_on_which_mic_ran_once_issues_none_with_the_keys_of_those_days(stand: Stand) -> None:
    stand.first.save(stand.disk)
    one = stand.certificate()
    made = one.issue_locally()
    assert made is not None
    assert certificates.is_signed_by(made.certificate, stand.first.ca_pem)
    stand.own.trust((stand.first.ca_pem, stand.next.ca_pem))
    assert one.issue_locally() is None
