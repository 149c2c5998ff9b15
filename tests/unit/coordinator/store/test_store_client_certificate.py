"""Tests loading the client certificate for etcd from files in the formats that users commonly save."""

import pathlib
from collections.abc import Callable

import pytest
import trustme
from cryptography.hazmat.primitives import serialization

from coordinator.runtime.store import engine
from coordinator.store.backends.etcd import access, members
from tests.support import etcd_cluster
from tiercast import errors

CA = trustme.CA()
ISSUED = CA.issue_cert("client")
KEY = ISSUED.private_key_pem.bytes()
CERT = ISSUED.cert_chain_pems[0].bytes()
LOADED = serialization.load_pem_private_key(KEY, None)
ADDRESS = "etcd://10.0.0.1/x"


def encoded(
    encryption: serialization.KeySerializationEncryption,
    encoding: serialization.Encoding = serialization.Encoding.PEM,
) -> bytes:
    return LOADED.private_bytes(encoding, serialization.PrivateFormat.PKCS8, encryption)


def written(folder: pathlib.Path, **files: bytes) -> Callable[[str, str], access.Access | None]:
    for name, data in {"ca": CA.cert_pem.bytes(), **files}.items():
        (folder / name).write_bytes(data)

    def read(cert: str, key: str) -> access.Access | None:
        return engine.access_from_options(
            ADDRESS, folder / "ca", None, folder / cert if cert else None, folder / key if key else None
        )

    return read


def test_every_file_format_gives_the_same_usable_certificate(tmp_path: pathlib.Path) -> None:
    clear = serialization.NoEncryption()
    read = written(
        tmp_path,
        cert=CERT,
        key=KEY,
        der=encoded(clear, serialization.Encoding.DER),
        both=KEY + b"text between\n" + CERT,
        windows=(b"\xff\xfe" + KEY.decode().replace("\n", "\r\n").encode("utf-16-le")),
        bare=CERT.strip(),
    )
    found = read("cert", "key")
    assert found is not None
    assert "PRIVATE KEY" in found.key_pem
    assert "PRIVATE KEY" not in found.cert_pem
    assert KEY.decode() not in repr(found)
    for cert, key in (("cert", "der"), ("both", ""), ("cert", "windows"), ("bare", "key")):
        again = read(cert, key)
        assert again is not None
        assert again.key_pem == found.key_pem
        members.Members(again, etcd_cluster.CLOCK)


@pytest.mark.parametrize(
    ("cert", "key", "expected_text"),
    [
        ("cert", "", "contains no private key"),
        ("", "key", "without a certificate"),
        ("cert", "locked", "encrypted"),
        ("cert", "other", "does not match the certificate"),
        ("cert", "broken", "damaged"),
        ("cert", "cert", "contains no private key"),
        ("key", "key", "no certificate"),
    ],
)
def test_unusable_certificate_is_rejected_with_the_cause(
    tmp_path: pathlib.Path, cert: str, key: str, expected_text: str
) -> None:
    read = written(
        tmp_path,
        cert=CERT,
        key=KEY,
        locked=encoded(serialization.BestAvailableEncryption(b"pw")),
        other=CA.issue_cert("other").private_key_pem.bytes(),
        broken=KEY[:60] + b"\n" + KEY.splitlines()[-1],
    )
    with pytest.raises(errors.UsageError, match=expected_text) as refused:
        read(cert, key)
    assert not any(line in str(refused.value) for line in KEY.decode().splitlines()[1:-1])


def test_client_certificate_requires_tls(tmp_path: pathlib.Path) -> None:
    written(tmp_path, cert=CERT, key=KEY)
    files = (tmp_path / "cert", tmp_path / "key")
    with pytest.raises(errors.UsageError) as refused:
        engine.access_from_options(ADDRESS, None, None, *files)
    assert "--store-ca" in refused.value.hint
    with pytest.raises(errors.UsageError) as refused:
        engine.access_from_options("raft", None, None, *files)
    assert "--store-cert" in refused.value.hint
