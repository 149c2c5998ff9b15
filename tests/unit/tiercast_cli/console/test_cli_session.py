"""What a command is given of its surroundings: contexts, variables, colours, and texts that come from elsewhere."""

import io
import pathlib
import stat
import subprocess
import sys

import pytest

from tests.support import fake_mic, terminal
from tiercast import errors
from tiercast.api import base
from tiercast.connection import contexts
from tiercast_cli.console import session


@pytest.fixture
def cli(tmp_path: pathlib.Path) -> terminal.Terminal:
    return terminal.Terminal(tmp_path)


def test_the_current_context_says_whom_to_ask_and_as_whom(cli: terminal.Terminal) -> None:
    cli.run("whoami")
    assert cli.connected == [contexts.Context("https://127.0.0.1:8443", "PEM", "secret-token")]


def test_a_flag_goes_before_a_variable_and_a_variable_before_the_context(cli: terminal.Terminal) -> None:
    cli.environment |= {"TIERCAST_SERVER": "https://variable:1", "TIERCAST_TOKEN": "other"}
    cli.run("whoami")
    cli.run("whoami", "--server", "https://flag:2")
    assert [(one.server, one.token) for one in cli.connected] == [
        ("https://variable:1", "other"),
        ("https://flag:2", "other"),
    ]


def test_variables_alone_are_enough(cli: terminal.Terminal, tmp_path: pathlib.Path) -> None:
    ca = tmp_path / "ca.pem"
    ca.write_text("PEM of a file")
    cli.environment = {"TIERCAST_SERVER": "https://x:1", "TIERCAST_CA": str(ca), "TIERCAST_TOKEN": "t"}
    assert cli.run("whoami").exit == 0
    assert cli.connected == [contexts.Context("https://x:1", "PEM of a file", "t")]


@pytest.mark.parametrize("line_break", ["\n", "\r\n", "\n    ", " ", "\\n"])
def test_the_variable_may_hold_the_certificate_itself(cli: terminal.Terminal, line_break: str) -> None:
    text = "-----BEGIN CERTIFICATE-----\nMIIB\nn+/=\n-----END CERTIFICATE-----\n"
    cli.environment = {"TIERCAST_SERVER": "https://x:1", "TIERCAST_CA": text.replace("\n", line_break)}
    cli.environment["TIERCAST_TOKEN"] = "t"
    assert cli.run("whoami").exit == 0
    assert cli.connected == [contexts.Context("https://x:1", text, "t")]


def test_a_private_key_in_place_of_the_certificate_is_not_printed(cli: terminal.Terminal) -> None:
    text = "-----BEGIN PRIVATE KEY-----\nMIGH\n-----END PRIVATE KEY-----\n"
    cli.environment = {"TIERCAST_SERVER": "https://x:1", "TIERCAST_CA": text, "TIERCAST_TOKEN": "t"}
    done = cli.run("whoami")
    assert (done.exit, "MIGH" in done.stderr) == (64, False)


def test_an_address_without_a_ca_says_where_to_get_one(cli: terminal.Terminal) -> None:
    cli.environment = {"HOME": "/nowhere"}
    done = cli.run("login", "ada", "--server", "https://x:1", "--password-stdin", stdin=b"a password\n")
    assert done.exit == 64
    assert done.stderr.startswith("error: no CA certificate is configured for https://x:1\n  hint: set TIERCAST_CA=")


def test_another_context_can_be_named_and_made_the_current_one(cli: terminal.Terminal, tmp_path: pathlib.Path) -> None:
    place = contexts.path(cli.environment)
    contexts.write_context(place, "second", ["https://a:1", "https://b:2"], b"PEM", "t")
    assert contexts.read(place).current == "second"
    cli.run("whoami", "--context", "demo")
    assert cli.connected[-1].token == "secret-token"
    cli.run("context", "use", "demo")
    assert contexts.read(place).current == "demo"
    assert contexts.read(place).contexts["second"].servers == ("https://a:1", "https://b:2")


def test_a_token_is_never_listed(cli: terminal.Terminal) -> None:
    done = cli.run("context", "list", "-o", "json")
    assert done.json() == [{"name": "demo", "current": True, "servers": ["https://127.0.0.1:8443"]}]


def test_a_missing_context_is_reported_with_a_hint(tmp_path: pathlib.Path) -> None:
    cli = terminal.Terminal(tmp_path)
    cli.environment["HOME"] = str(tmp_path / "elsewhere")
    done = cli.run("status")
    assert done.exit == 64
    assert "no system is configured" in done.stderr
    assert "server init" in done.stderr


def test_the_context_file_is_for_its_owner_alone(tmp_path: pathlib.Path) -> None:
    place = tmp_path / "new" / "contexts.yaml"
    contexts.write_context(place, "demo", "https://a:1", b"PEM", "t")
    assert stat.S_IMODE(place.stat().st_mode) == 0o600
    assert stat.S_IMODE(place.parent.stat().st_mode) == 0o700
    place.chmod(0o644)
    with pytest.raises(errors.UsageError, match="readable by other users"):
        contexts.read(place)


def test_a_context_file_written_by_hand_in_yaml_is_read(tmp_path: pathlib.Path) -> None:
    place = tmp_path / "contexts.yaml"
    place.write_text("# mine\ncurrent: demo\ncontexts:\n  demo: {server: 'https://a:1', ca: PEM, token: t}\n")
    place.chmod(0o600)
    for known in (contexts.read(place), contexts.read(place, session.parsed)):
        assert known.contexts["demo"].servers == ("https://a:1",)


@pytest.mark.parametrize("text", ["[]", "{", "current: 1\n", "\x00", "{contexts: {a: {sever: x}}}", "a: *b\n"])
def test_a_malformed_context_file_is_reported(tmp_path: pathlib.Path, text: str) -> None:
    place = tmp_path / "contexts.yaml"
    place.write_text(text)
    place.chmod(0o600)
    with pytest.raises(errors.UsageError, match="cannot be used"):
        contexts.read(place, session.parsed)


def test_colour_needs_a_terminal_and_nobody_who_objects(cli: terminal.Terminal) -> None:
    assert "\x1b[" not in cli.run("status").out
    assert "\x1b[31mfailed\x1b[0m" in cli.run("status", colour=True).out
    cli.environment["NO_COLOR"] = ""
    assert "\x1b[" in cli.run("status", colour=True).out
    cli.environment["NO_COLOR"] = "0"
    assert "\x1b[" not in cli.run("status", colour=True).out


def test_xdg_config_home_is_used_unless_the_old_file_exists(tmp_path: pathlib.Path) -> None:
    old, new = (tmp_path / folder / "tiercast/contexts.yaml" for folder in (".config", "xdg"))
    environment = {"HOME": str(tmp_path), "XDG_CONFIG_HOME": str(tmp_path / "xdg")}
    assert contexts.path(environment) == contexts.path({"XDG_CONFIG_HOME": str(tmp_path / "xdg")}) == new
    assert contexts.path(environment | {"XDG_CONFIG_HOME": "relative"}) == old
    contexts.write_context(old, "demo", "https://c1", b"PEM", "")
    assert contexts.path(environment) == old


def test_a_streaming_command_exits_when_its_reader_closes_the_pipe() -> None:
    code = (
        "import sys, time; from tiercast_cli.console import closed_pipe\n"
        "with closed_pipe.exit_when_closed(sys.stdout): print('one', flush=True); time.sleep(60)"
    )
    with subprocess.Popen([sys.executable, "-c", code], stdout=subprocess.PIPE) as process:
        assert process.stdout.readline() == b"one\n"
        process.stdout.close()
        assert process.wait(30) == 141


def test_what_comes_from_elsewhere_cannot_take_over_a_terminal(cli: terminal.Terminal) -> None:
    evil = "\x1b]0;title\x07\x1b[2J\u202eevil\r\n"
    cli.system.answers[base.Verb.STATUS] = base.Problem("internal", evil, evil)
    done = cli.run("status", colour=True)
    assert "\x1b" not in done.stderr
    assert "\u202e" not in done.stderr
    cli.system.answers[base.Verb.DESCRIBE] = base.Described(
        fake_mic.server("n2", "north", reason=evil), evil, 1, "r1", evil, (), evil
    )
    assert "\x1b" not in cli.run("describe", "n2").out
    cli.system.answers[base.Verb.SHOW] = base.Shown(None, (base.File("a.yaml", f"a: 1 # {evil}"),))
    assert "\x1b" not in cli.run("show", "active", "--document", colour=True).out
    assert "\x1b" in cli.run("show", "active", "--document").out


def test_the_servers_of_a_context_can_be_set(cli: terminal.Terminal) -> None:
    done = cli.run("context", "servers", "https://10.1.0.11:8443", "https://10.2.0.11:8443")
    assert (done.exit, done.stderr) == (
        0,
        "context demo now connects to https://10.1.0.11:8443, https://10.2.0.11:8443\n",
    )
    cli.run("whoami")
    assert cli.connected[-1].servers == ("https://10.1.0.11:8443", "https://10.2.0.11:8443")
    assert cli.connected[-1].token == "secret-token"
    assert cli.run("context", "servers", "http://a").exit == 64
    assert cli.run("context", "servers", "https://a", "--context", "nowhere").exit == 64
    cli.run("whoami")
    assert len(cli.connected[-1].servers) == 2


def test_a_command_that_has_connected_stays_with_its_context_but_takes_a_new_token(tmp_path):
    cli = terminal.Terminal(tmp_path)
    place, running = contexts.path(cli.environment), cli._session(io.StringIO(), io.StringIO(), b"", terminal=False)
    running.client()
    contexts.write_context(place, "demo", cli.system.place, b"PEM", "renewed")
    contexts.write_context(place, "other", "https://other.example:8443", b"PEM", "other")
    assert cli.run("context", "use", "other").exit == 0
    running.client()
    assert [one.token for one in cli.connected] == ["secret-token", "renewed"]
