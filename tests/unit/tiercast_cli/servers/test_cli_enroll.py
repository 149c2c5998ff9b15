"""`server enroll`: a failure never uses up the name, because the key is kept until the identity is whole."""

import pathlib

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import serialization

from tests.support import fake_mic, terminal
from tiercast.api import base

ENROLL = base.Verb.ENROLL


@pytest.fixture
def cli(tmp_path: pathlib.Path) -> terminal.Terminal:
    return terminal.Terminal(tmp_path)


def requested_key(cli: terminal.Terminal) -> bytes:
    request = x509.load_pem_x509_csr(cli.system.request(ENROLL).request_pem.encode())
    form = serialization.PublicFormat.SubjectPublicKeyInfo
    return request.public_key().public_bytes(serialization.Encoding.DER, form)


def enrolled(cli: terminal.Terminal, output: pathlib.Path) -> terminal.Done:
    return cli.run("server", "enroll", "n1", "-o", str(output))


def test_an_identity_is_written_for_its_owner_alone(cli: terminal.Terminal, tmp_path: pathlib.Path) -> None:
    output = tmp_path / "n1.identity"
    assert enrolled(cli, output).exit == 0
    assert output.stat().st_mode & 0o777 == 0o600
    assert [path.name for path in tmp_path.glob("n1.*")] == ["n1.identity"]


def test_the_same_command_again_asks_for_the_same_key(cli: terminal.Terminal, tmp_path: pathlib.Path) -> None:
    output = tmp_path / "n1.identity"
    good, cli.system.answers[ENROLL] = cli.system.answers[ENROLL], base.Problem("internal", "broke")
    assert enrolled(cli, output).exit == 1
    first = requested_key(cli)
    cli.system.answers[ENROLL] = good
    assert enrolled(cli, output).exit == 0
    assert requested_key(cli) == first


def test_an_unwritable_file_is_detected_before_any_request(cli: terminal.Terminal) -> None:
    done = enrolled(cli, pathlib.Path("/proc/nowhere/n1.identity"))
    assert done.exit == 64
    assert "cannot be written" in done.stderr
    assert cli.system.requests == []


def test_a_request_without_a_response_is_repeated(cli: terminal.Terminal, tmp_path: pathlib.Path) -> None:
    away = base.Problem("no_coordinator", "no coordinator (MIC) answers now")
    cli.system.answers[ENROLL] = [away, fake_mic.GOOD[ENROLL]]
    assert enrolled(cli, tmp_path / "n1.identity").exit == 0
