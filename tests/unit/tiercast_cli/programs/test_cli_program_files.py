"""`admin token create --certificate` and `admin token renew`: what a program finds in its directory."""

import pathlib

import msgspec
import pytest

from tests.support import fake_mic, fake_mic_people, terminal
from tiercast.api import base, people
from tiercast.connection import contexts

CREATE, RENEW = base.Verb.TOKEN_CREATE, base.Verb.TOKEN_RENEW


@pytest.fixture
def cli(tmp_path: pathlib.Path) -> terminal.Terminal:
    made = terminal.Terminal(tmp_path)
    issued = msgspec.structs.replace(fake_mic_people.ISSUED, certificate_pem="first\n", ca_pem="ca\n")
    made.system.answers[CREATE] = issued
    return made


def test_a_directory_holds_all_that_a_program_needs_for_its_owner_alone(
    cli: terminal.Terminal, tmp_path: pathlib.Path
) -> None:
    folder = tmp_path / "program"
    done = cli.run("admin", "token", "create", "ci", "--certificate", str(folder))
    assert done.exit == 0, done.stderr
    assert f"tiercast admin token renew {folder}" in done.stderr
    modes = {path.name: path.stat().st_mode & 0o777 for path in folder.iterdir()}
    assert {name for name in modes if not name.startswith(".")} >= {
        "ca.pem",
        "cert.pem",
        "contexts.yaml",
        "key.pem",
    }
    assert set(modes.values()) == {0o600}
    known = contexts.read(folder / "contexts.yaml")
    assert known.contexts[known.current].token == fake_mic_people.ISSUED.token
    again = cli.run("admin", "token", "create", "ci", "--certificate", str(folder))
    assert again.exit != 0
    assert "already exists" in again.stderr


def test_a_certificate_is_renewed_with_the_same_key_and_the_programs_own_token(
    cli: terminal.Terminal, tmp_path: pathlib.Path
) -> None:
    folder = tmp_path / "program"
    assert cli.run("admin", "token", "create", "ci", "--certificate", str(folder)).exit == 0
    key = (folder / "key.pem").read_bytes()
    done = cli.run("admin", "token", "renew", str(folder))
    assert done.exit == 0, done.stderr
    request = cli.system.request(RENEW)
    assert isinstance(request, people.RenewToken)
    assert request.certificate_pem == "first\n"
    assert (folder / "key.pem").read_bytes() == key
    assert (folder / "cert.pem").read_text() == fake_mic.GOOD[RENEW].certificate_pem


def test_a_directory_without_a_certificate_gets_a_hint_on_creating_one(
    cli: terminal.Terminal, tmp_path: pathlib.Path
) -> None:
    done = cli.run("admin", "token", "renew", str(tmp_path))
    assert done.exit != 0
    assert "tiercast admin token create NAME --certificate DIR" in done.stderr


def test_a_token_without_a_certificate_is_renewed_by_its_id(cli):
    done = cli.run("admin", "token", "renew", "000000000002")
    assert done.exit == 0, done.stderr
    assert cli.system.request(base.Verb.TOKEN_EXTEND) == people.ExtendToken("000000000002")
    assert cli.run("admin", "token", "renew", "no-such-directory").exit == 64
