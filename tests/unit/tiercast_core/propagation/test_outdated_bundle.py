"""The error for an outdated bundle shows the numbers in which the bundle and the server really differ."""

import pytest

from tiercast import errors
from tiercast_core import names
from tiercast_core.propagation import bundles, mirror
from tiercast_core.propagation.child import object_verifier
from tiercast_core.propagation.protocol import objects
from tiercast_core.propagation.transfer import encoding
from tiercast_core.trust import authority, signing

CLUSTER, SERVER = names.ClusterId("c1"), names.ServerId("s1")


@pytest.mark.parametrize(
    ("version", "message"),
    [
        (names.Version(2, 4), "the bundle has revision 4, and the server has revision 5"),
        (names.Version(1, 5), "the bundle has generation 1, and the server has generation 2"),
        (names.Version(2, 5), "both have revision 5, .* serial number 7, and the server has 9"),
    ],
)
def test_the_error_shows_what_differs(version: names.Version, message: str) -> None:
    raw = authority.create_authority(CLUSTER, 1_800_000_000.0).initial_trust_bundle()
    trust = mirror.SignedTrust(raw, signing.Keyring.from_trusted_bundle(raw, CLUSTER).body)
    target = objects.Target(2, 9, objects.RevisionPointer(5, names.Digest("d")), None, names.RolloutId("r"), 1)
    content = mirror.Content(trust, mirror.SignedTarget(b"", target))
    receiver = object_verifier.Verifier(content, encoding.BodyCache(), CLUSTER, lambda _body: None)
    serial, servers = names.Serial(version.generation, 7), {SERVER: names.ServerName("n1")}
    bundle = bundles.Bundle(names.SiteName("b001"), version, serial, (), (), servers)
    with pytest.raises(errors.RefusedError, match=message):
        bundles.check_applicable(bundle, receiver, SERVER)
