"""Commands that a message prints work as printed, also where a directory has a blank in its name."""

import pathlib
import shlex
import subprocess

import msgspec
import pytest

from tests.support import fake_mic_people, terminal
from tiercast import errors
from tiercast.api import base
from tiercast.connection import contexts


def test_the_printed_chmod_closes_the_context_file(tmp_path: pathlib.Path) -> None:
    place = tmp_path / "my files" / "contexts.yaml"
    contexts.write_context(place, "demo", "https://a:1", b"PEM", "t")
    place.chmod(0o644)
    with pytest.raises(errors.UsageError) as refused:
        contexts.read(place)
    subprocess.run(shlex.split(refused.value.hint.split("`")[1]), check=True)
    assert contexts.read(place).current == "demo"


def test_the_printed_renewal_names_the_directory_of_the_certificate(tmp_path: pathlib.Path) -> None:
    cli = terminal.Terminal(tmp_path)
    issued = msgspec.structs.replace(fake_mic_people.ISSUED, certificate_pem="first\n", ca_pem="ca\n")
    cli.system.answers |= {base.Verb.TOKEN_CREATE: issued, base.Verb.TOKEN_RENEW: issued}
    folder = tmp_path / "my program"
    create = ("admin", "token", "create", "ci", "--certificate", str(folder))
    renewal = f"tiercast admin token renew {shlex.quote(str(folder))}"
    assert renewal in cli.run(*create).stderr
    assert renewal in cli.run(*create).stderr  # the second is refused, and names it too
    done = cli.run(*shlex.split(renewal)[1:])
    assert done.exit == 0, done.stderr
