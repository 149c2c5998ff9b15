"""Which certificate a web role shows to which client, and what becomes of files that cannot be used."""

import ssl

import msgspec
import pytest
import trustme

from coordinator.runtime.roles import own_certificate
from tiercast_core.document import core_params
from tiercast_core.trust import tls


def shown(held, own, name):
    """The names in the certificate that a client gets that asks by this name."""
    issuer = trustme.CA()
    front = tls.https_context(*written(issuer.issue_cert("built.in")))
    front.sni_callback = held.select_for_host
    client_context = ssl.create_default_context()
    client_context.check_hostname = False
    issuer.configure_trust(client_context)
    own.configure_trust(client_context)
    out, back = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = client_context.wrap_bio(back, out, server_hostname=name)
    server = front.wrap_bio(out, back, server_side=True)
    for _ in range(3):
        for end in (client, server):
            try:
                end.do_handshake()
            except ssl.SSLWantReadError:
                continue
    return [value for kind, value in client.getpeercert()["subjectAltName"] if kind == "DNS"]


def written(made):
    return b"".join(one.bytes() for one in made.cert_chain_pems), made.private_key_pem.bytes()


@pytest.fixture
def own():
    return trustme.CA()


@pytest.fixture
def params(tmp_path, own):
    pair = written(own.issue_cert("pages.example", "*.sites.example"))
    for name, data in zip(("a.pem", "a.key"), pair, strict=True):
        (tmp_path / name).write_bytes(data)
    return core_params.WsParams(certificate=str(tmp_path / "a.pem"), certificate_key=str(tmp_path / "a.key"))


def test_a_client_gets_the_certificate_of_the_name_that_it_asks_by(own, params):
    held = own_certificate.OwnCertificate()
    assert held.reload(params) == ""
    mine = ["pages.example", "*.sites.example"]
    for name in ("pages.example", "Pages.Example", "north.sites.example"):
        assert shown(held, own, name) == mine
    for name in ("c1", "localhost", "a.b.sites.example", None):
        assert shown(held, own, name) == ["built.in"]


def test_renewed_files_are_taken_and_broken_ones_leave_what_was_read(own, params, tmp_path):
    held = own_certificate.OwnCertificate()
    held.reload(params)
    (tmp_path / "a.pem").write_text("not a certificate")
    assert "a.pem" in held.reload(params)
    assert shown(held, own, "pages.example") == ["pages.example", "*.sites.example"]
    for name, data in zip(("a.pem", "a.key"), written(own.issue_cert("new.example")), strict=True):
        (tmp_path / name).write_bytes(data)
    assert held.reload(params) == ""
    assert shown(held, own, "new.example") == ["new.example"]
    assert held.reload(core_params.WsParams()) == ""
    assert shown(held, own, "new.example") == ["built.in"]


@pytest.mark.parametrize(
    "given", [{"certificate": "/a"}, {"certificate_key": "/a"}, {"certificate": "a", "certificate_key": "/b"}]
)
def test_half_of_a_pair_is_refused_in_the_document(given):
    with pytest.raises(msgspec.ValidationError, match="must be set together"):
        msgspec.convert(given, core_params.WsParams)
