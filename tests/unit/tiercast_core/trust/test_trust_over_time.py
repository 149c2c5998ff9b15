"""Keys that follow one another: CAs, signing keys, identities, and what is sealed to a server."""

import datetime as dt
import ssl

import msgspec
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509 import verification
from hypothesis import given
from hypothesis import strategies as st

from tests.support import mic_world
from tiercast import errors
from tiercast_core import names
from tiercast_core.trust import authority, certificate_renewal, certificates, sealing, signing, tls

CLUSTER = names.ClusterId("c1")
NOW = 1_800_000_000.0
YEAR_S = 366 * 86_400.0
P, C = names.ServerId("p"), names.ServerId("c")
P384_PEM = (
    ec.generate_private_key(ec.SECP384R1())
    .public_key()
    .public_bytes(serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo)
)


def shake(server: ssl.SSLContext, client: ssl.SSLContext) -> list[ssl.SSLObject]:
    """Both ends after a handshake in memory, the client's first. Raises `ssl.SSLError`."""
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = [
        client.wrap_bio(to_client, to_server, server_side=False, server_hostname=None),
        server.wrap_bio(to_server, to_client, server_side=True),
    ]
    waiting = list(ends)
    for _round in range(10):
        for end in list(waiting):
            try:
                end.do_handshake()
            except ssl.SSLWantReadError:
                continue
            waiting.remove(end)
    assert not waiting
    ends[1].write(b"x")  # under TLS 1.3 the client's certificate is verified with the first byte
    assert ends[0].read(1) == b"x"
    return ends


@pytest.fixture(scope="module")
def line() -> list[authority.Authority]:
    """An authority and its four successors, a year after one another."""
    made = [authority.create_authority(CLUSTER, NOW)]
    for year in range(1, 5):
        made.append(made[-1].with_new_ca(NOW + year * YEAR_S))
    return made


@pytest.mark.parametrize("ahead", range(1, 5))
def test_who_was_away_over_rotations_of_the_ca_meets_whoever_has_its_newest_certificate(
    line: list[authority.Authority], ahead: int
) -> None:
    newest = line[ahead]
    parent = authority.create_identity(newest, P, NOW + ahead * YEAR_S)
    child = authority.create_identity(line[0], C, NOW)
    roots = [one.ca_pem for one in line[: ahead + 1]]
    ends = shake(tls.server_context(parent, roots), tls.client_context(child, roots[:1]))
    assert tls.peer_identity(ends[0], CLUSTER, NOW + ahead * YEAR_S).server_id == P
    found = tls.peer_identity(ends[1], CLUSTER, NOW + ahead * YEAR_S)
    assert (found.server_id, found.expired) == (C, True)


def test_a_root_that_trust_does_not_name_any_more_opens_nothing(line: list[authority.Authority]) -> None:
    parent = authority.create_identity(line[1], P, NOW)
    old = authority.create_identity(line[0], C, NOW)
    context = tls.server_context(parent, [line[1].ca_pem])
    with pytest.raises(ssl.SSLError):
        shake(context, tls.client_context(old, [line[0].ca_pem, line[1].ca_pem]))
    renewed = authority.create_identity(line[1], C, NOW)
    shake(context, tls.client_context(renewed, [line[1].ca_pem]))


def test_a_foreign_ca_of_the_same_name_is_no_successor(line: list[authority.Authority]) -> None:
    foreign = authority.create_authority(CLUSTER, NOW)
    forged = msgspec.structs.replace(foreign, chain=line[1].chain)
    parent, child = authority.create_identity(forged, P, NOW), authority.create_identity(line[0], C, NOW)
    with pytest.raises(ssl.SSLError):
        shake(tls.server_context(parent, [foreign.ca_pem, line[0].ca_pem]), tls.client_context(child))


def limited(held: authority.Authority) -> authority.Authority:
    """With a root as version 0.1.0 made it."""
    key = certificates.private_key(held.ca_key_pem)
    made = x509.load_pem_x509_certificate(held.ca_pem)
    builder = x509.CertificateBuilder().subject_name(made.subject).issuer_name(made.issuer)
    builder = builder.public_key(key.public_key()).serial_number(made.serial_number)
    builder = builder.not_valid_before(made.not_valid_before_utc).not_valid_after(made.not_valid_after_utc)
    for one in made.extensions:
        limits = isinstance(one.value, x509.BasicConstraints)
        value = x509.BasicConstraints(ca=True, path_length=0) if limits else one.value
        builder = builder.add_extension(value, one.critical)
    ca_pem = builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)
    return msgspec.structs.replace(held, ca_pem=ca_pem)


def accepted(trusted: bytes, shown: authority.Authority) -> bool:
    """By a stack that counts every certificate of a path, as Go, GnuTLS and Firefox do."""
    key = certificates.public_pem(certificates.new_key())
    chain = authority.issue_https(shown, key, [], ["web.example"], NOW + 4 * YEAR_S)
    leaf, *rest = x509.load_pem_x509_certificates(chain)
    store = verification.Store(x509.load_pem_x509_certificates(trusted))
    at = dt.datetime.fromtimestamp(NOW + 4 * YEAR_S, dt.UTC)
    policy = verification.PolicyBuilder().store(store).time(at)
    try:
        policy.build_server_verifier(x509.DNSName("web.example")).verify(leaf, rest)
    except verification.VerificationError:
        return False
    return True


def test_any_stack_that_knows_an_earlier_ca_accepts_the_chain_from_it_over_rotations(
    line: list[authority.Authority],
) -> None:
    for held in line:
        for pem in (held.ca_pem, *held.chain):
            found = x509.load_pem_x509_certificate(pem).extensions.get_extension_for_class(x509.BasicConstraints)
            assert found.value == x509.BasicConstraints(ca=True, path_length=None)
        assert held.public_ca_pem == held.ca_pem
    assert all(accepted(known.ca_pem, line[-1]) for known in line)


def test_a_ca_of_the_first_version_is_given_out_so_that_any_stack_follows_its_rotations() -> None:
    old = limited(authority.create_authority(CLUSTER, NOW))
    new = old.with_new_ca(NOW + YEAR_S)
    later = new.with_new_ca(NOW + 2 * YEAR_S)
    assert accepted(old.ca_pem, old)
    assert not accepted(old.ca_pem, new)
    assert [accepted(old.public_ca_pem, shown) for shown in (old, new, later)] == [True, True, True]
    assert accepted(new.ca_pem, later)
    assert certificates.ca_key_identifier(old.public_ca_pem) == certificates.ca_key_identifier(old.ca_pem)


def test_an_identity_is_replaced_as_one_file_and_a_rotated_authority_keeps_no_old_key(
    line: list[authority.Authority],
) -> None:
    disk = mic_world.Disk()
    first = authority.create_identity(line[0], C, NOW)
    line[0].save(disk)
    first.save(disk)
    before = set(disk.files)
    second = authority.create_identity(line[1], C, NOW + YEAR_S)
    second.replace(disk)
    assert set(disk.files) - before == {authority.CURRENT_FILE}
    assert authority.Identity.load(disk) == second
    line[1].save(disk)
    assert authority.Authority.load(disk) == line[1]
    kept = b"".join(disk.files.values())
    assert line[0].ca_key_pem not in kept
    assert line[1].ca_key_pem in kept


# --- signing keys -----------------------------------------------------------------------------------------------------


def trust(held: authority.Authority, seq: int, keys: list[signing.SigningKey], retired: int = 0) -> bytes:
    """A `trust` object of these keys, the first `retired` of which sign nothing any more."""
    gone = tuple(key.id for key in keys[:retired])
    body = signing.TrustBody(1, seq, tuple(keys), (held.ca_pem,), retired=gone)
    return held.signer().sign(signing.TRUST, msgspec.msgpack.encode(body))


@given(st.integers(1, 6), st.data())
def test_whatever_was_retired_meanwhile_the_newest_trust_is_reached_from_any_before_it(
    rotations: int, data: st.DataObject
) -> None:
    held, retired = authority.create_authority(CLUSTER, NOW), 0
    keys, raws = [held.signer().unendorsed_key()], [held.initial_trust_bundle()]
    for seq in range(2, rotations + 2):
        after = held.with_new_signer()
        keys.append(held.signer().endorse(after.signer().public))
        retired = data.draw(st.integers(retired, len(keys) - 1))
        raws.append(trust(after, seq, keys, retired=retired))
        held = after
    begun = data.draw(st.integers(0, rotations - 1))
    reached = signing.Keyring.from_trusted_bundle(raws[begun], CLUSTER).verify_update(raws[-1])
    assert reached.verify(held.signer().sign("target", b"x"), "target") == b"x"


def test_a_retired_key_signs_nothing_and_vouches_for_nobody() -> None:
    first = authority.create_authority(CLUSTER, NOW)
    second = first.with_new_signer()
    keys = [first.signer().unendorsed_key(), first.signer().endorse(second.signer().public)]
    ring = signing.Keyring.from_trusted_bundle(first.initial_trust_bundle(), CLUSTER).verify_update(
        trust(second, 2, keys, retired=1)
    )
    with pytest.raises(errors.SignatureError, match="unknown key"):
        ring.verify(first.signer().sign("target", b"x"), "target")
    stolen = first.with_new_signer()
    forged = [keys[0], first.signer().endorse(stolen.signer().public)]
    with pytest.raises(errors.SignatureError):
        ring.verify_update(trust(stolen, 99, forged))
    with pytest.raises(errors.SignatureError):
        ring.verify_update(trust(stolen, 99, [*keys, forged[1]], retired=1))
    with pytest.raises(errors.SignatureError):
        ring.verify_update(trust(first, 99, keys, retired=1))


# --- requests and boxes -----------------------------------------------------------------------------------------------


def test_a_request_for_a_certificate_says_who_signed_and_for_which_key() -> None:
    old, new = certificates.new_key(), certificates.new_key()
    found = certificate_renewal.verify_request(CLUSTER, certificate_renewal.request(CLUSTER, C, old, new, uses=False))
    digests = [certificates.key_digest(certificates.private_key(pem).public_key()) for pem in (old, new)]
    assert (found.server_id, found.signer, found.digest, found.uses) == (C, *digests, False)


def test_an_altered_request_or_one_for_another_cluster_proves_nothing() -> None:
    old, new, mine = (certificates.new_key() for _ in range(3))
    made = msgspec.msgpack.decode(
        certificate_renewal.request(CLUSTER, C, old, new, uses=False), type=certificate_renewal.Request
    )
    other = msgspec.msgpack.decode(
        certificate_renewal.request(CLUSTER, C, old, mine, uses=False), type=certificate_renewal.Request
    )
    for changed in (
        msgspec.structs.replace(made, csr=other.csr),
        msgspec.structs.replace(made, server_id=P),
        msgspec.structs.replace(made, uses=True),
        msgspec.structs.replace(made, public=certificates.public_pem(mine)),
    ):
        with pytest.raises(errors.UnauthenticatedError):
            certificate_renewal.verify_request(CLUSTER, msgspec.msgpack.encode(changed))
    with pytest.raises(errors.UnauthenticatedError):
        certificate_renewal.verify_request(names.ClusterId("c2"), msgspec.msgpack.encode(made))


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"signature": b"forged"}, "has an invalid signature"),
        ({"csr": b"not PEM"}, "cannot be decoded"),
        ({"uses": "not a boolean"}, "cannot be decoded"),
        ({"public": P384_PEM}, "not a valid ECDSA P-256 key"),
    ],
    ids=["signature", "csr", "field type", "key type"],
)
def test_a_rejected_renewal_request_names_its_fault(changes: dict[str, object], message: str) -> None:
    key = certificates.new_key()
    request = msgspec.msgpack.decode(
        certificate_renewal.request(CLUSTER, C, key, key, uses=False), type=certificate_renewal.Request
    )
    with pytest.raises(errors.UnauthenticatedError, match=message):
        certificate_renewal.verify_request(CLUSTER, msgspec.msgpack.encode(msgspec.structs.replace(request, **changes)))


@given(st.binary(max_size=300))
def test_what_is_sealed_to_a_server_opens_for_it_alone(data: bytes) -> None:
    pem = KEYS[0]
    box = sealing.encrypt(certificates.public_pem(pem), data, "c1")
    assert sealing.decrypt(pem, box, "c1") == data
    assert data not in box or len(data) < 4
    for key, altered, to in (
        (KEYS[1], box, "c1"),
        (pem, box[:-1] + bytes([box[-1] ^ 1]), "c1"),
        (pem, box, "c2"),
    ):
        with pytest.raises(errors.DamagedError):
            sealing.decrypt(key, altered, to)


KEYS = [certificates.new_key() for _ in range(2)]
