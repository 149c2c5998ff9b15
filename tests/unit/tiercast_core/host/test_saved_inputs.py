"""Everything but documents that a person hands over means the same in every form in which it is saved, or is refused
unseen.

One row a kind of input: how it is given, and what the product understood of it.
"""

import io
import json
import pathlib
import unicodedata
from collections.abc import Callable
from typing import Any, NamedTuple

import click.testing
import msgspec
import pytest

from bench import compare, saved
from coordinator.external import connections
from coordinator.runtime.store import control_socket, engine
from nodeagent.main import join_server
from tests.support import fake_mic_people, terminal
from tiercast import errors
from tiercast.api import base, kv
from tiercast.common import clock
from tiercast.connection import http_proxy
from tiercast_cli.console import passphrase_option
from tiercast_cli.local.agent import join_commands
from tiercast_cli.local.coordinator import reset_admin
from tiercast_cli.releases import plan_file
from tiercast_core import names
from tiercast_core.host import proxy_setting, secret_input
from tiercast_core.trust import authority, join_lines, passphrases

Verb = base.Verb
PASSWORD = "müde Katze, blaues Haus"

FORMS: dict[str, Callable[[str], bytes]] = {
    "as it is": lambda text: text.encode(),
    "no line end": lambda text: text.rstrip("\n").encode(),
    "Windows line ends": lambda text: text.replace("\n", "\r\n").encode(),
    "UTF-8 with a mark": lambda text: text.encode("utf-8-sig"),
    "Notepad": lambda text: text.replace("\n", "\r\n").encode("utf-8-sig"),
    "PowerShell": lambda text: text.replace("\n", "\r\n").encode("utf-16"),
    "UTF-16, big end first": lambda text: b"\xfe\xff" + text.encode("utf-16-be"),
    "UTF-16 without a mark": lambda text: text.encode("utf-16-le"),
    "UTF-32": lambda text: text.encode("utf-32"),
    "empty lines below": lambda text: text.encode() + b"\n\n",
}
SECRET_FORMS: dict[str, Callable[[str], bytes]] = {
    **FORMS,
    "decomposed": lambda text: unicodedata.normalize("NFD", text).encode(),
}


class Given(NamedTuple):
    """Where a kind of input is tried."""

    file: pathlib.Path
    cli: terminal.Terminal
    patched: pytest.MonkeyPatch

    @property
    def data(self) -> bytes:
        return self.file.read_bytes()


@pytest.fixture
def given(tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch) -> Given:
    return Given(tmp_path / "given", terminal.Terminal(tmp_path), monkeypatch)


# --- secrets: the text that was meant is the only one that comes out --------------------------------------------------


def passphrase_of_a_file(given: Given) -> Any:
    return passphrase_option.read(str(given.file), io.BytesIO(), new=True)


def passphrase_by_stdin(given: Given) -> Any:
    return passphrase_option.read("-", io.BytesIO(given.data), new=True)


def password_of_reset_admin(given: Given) -> Any:
    requests: list[control_socket.ControlRequest] = []

    def ask(_path: str, ask: control_socket.ControlRequest) -> control_socket.ControlResponse:
        requests.append(ask)
        return control_socket.ControlResponse()

    given.patched.setattr(control_socket, "send_request", ask)
    words = ["--password-stdin", "--dir", str(given.file.parent)]
    done = click.testing.CliRunner().invoke(reset_admin.reset_admin, words, input=given.data)
    if done.exception:
        raise done.exception
    return requests[0].password


def requested_field(verb: Verb, field: str, *words: str) -> Callable[[Given], Any]:
    def run(given: Given) -> Any:
        done = given.cli.run(*words, stdin=given.data)
        if done.exit:
            raise errors.UsageError(done.stderr)
        return getattr(given.cli.system.request(verb), field)

    return run


SECRETS = {
    "--passphrase-file": passphrase_of_a_file,
    "--passphrase-file -": passphrase_by_stdin,
    "server reset-admin": password_of_reset_admin,
    "admin add": requested_field(Verb.PERSON_ADD, "password", "admin", "add", "bob", "--password-stdin"),
    "login": requested_field(Verb.LOGIN, "password", "login", "bob@branch", "--password-stdin"),
}


@pytest.mark.parametrize("form", SECRET_FORMS)
@pytest.mark.parametrize("kind", SECRETS)
def test_a_secret_is_what_was_meant(kind: str, form: str, given: Given) -> None:
    given.file.write_bytes(SECRET_FORMS[form](PASSWORD + "\n"))
    assert SECRETS[kind](given) == PASSWORD


@pytest.mark.parametrize("text", [f"{PASSWORD} ", f" {PASSWORD}", PASSWORD.replace(" ", "\xa0")])
def test_invisible_whitespace_is_reported(text: str, given: Given) -> None:
    done = given.cli.run("admin", "add", "bob", "--password-stdin", stdin=text.encode())
    assert done.exit == 0
    assert "have to type that whitespace too" in done.stderr
    assert not secret_input.whitespace_warning(PASSWORD)


@pytest.mark.parametrize("form", SECRET_FORMS)
def test_the_user_of_etcd_is_who_was_meant(form: str, given: Given) -> None:
    given.file.write_bytes(SECRET_FORMS[form](f"root:{PASSWORD}\n# of the cluster in Graz\n"))
    found = engine.access_from_options("etcd://127.0.0.1:2379/t", None, given.file)
    assert found is not None
    assert (found.user, found.password) == ("root", PASSWORD)


@pytest.mark.parametrize("kind", SECRETS)
@pytest.mark.parametrize(
    "data",
    [
        PASSWORD.encode("latin-1"),
        b"\xff\xfe\0\xd8x\0",
        b"one\0two and three",
        b"\x1b[32mKatze two and three\n",
    ],
)
def test_a_secret_that_is_no_text_is_refused_and_not_shown(kind: str, data: bytes, given: Given) -> None:
    given.file.write_bytes(data)
    why = r" (is not (UTF-8|UTF-16|text) \(line 1,|contains a control character \().*column \d+\)"
    with pytest.raises(errors.UsageError, match=why) as raised:
        SECRETS[kind](given)
    assert "Katze" not in raised.value.message
    assert "two" not in raised.value.message


@pytest.mark.parametrize("form", FORMS)
def test_two_passwords_stand_on_two_lines(form: str, given: Given) -> None:
    given.cli.system.answers[Verb.WHOAMI] = base.Who("ada", "operator", "cluster", "acme")
    stdin = FORMS[form](f"{PASSWORD}\nanother one {PASSWORD}\n")
    assert given.cli.run("admin", "passwd", "--password-stdin", stdin=stdin).exit == 0
    request = given.cli.system.request(Verb.PERSON_PASSWORD)
    assert (request.present, request.password) == (PASSWORD, f"another one {PASSWORD}")


LINE = join_lines.JoinToken("a" * 64, "b" * 12, "c" * 64)


@pytest.mark.parametrize("form", FORMS)
def test_a_join_line_is_what_was_meant(form: str, given: Given) -> None:
    requests: list[join_server.JoinOptions] = []

    def join(_layout: object, wanted: join_server.JoinOptions, _means: object) -> join_server.JoinResult:
        requests.append(wanted)
        return join_server.JoinResult(names.ServerId("id"), "n1", "parked")

    given.patched.setattr(join_server, "join", join)
    words = ["-", "--at", "127.0.0.1:1", "--dir", str(given.file.parent / "n1"), "-o", "json"]
    done = click.testing.CliRunner().invoke(join_commands.join, words, input=FORMS[form](LINE.text + "\n"))
    assert (done.exception, requests[0].line) == (None, LINE)


@pytest.mark.parametrize("around", ["{}", "{}\n", "{}\r", "{}\r\n", " {} "])
def test_a_token_of_a_variable_is_what_was_meant(around: str, given: Given) -> None:
    given.cli.environment["TIERCAST_TOKEN"] = around.format("tca_1_2")
    assert given.cli.run("whoami").exit == 0
    assert given.cli.connected[-1].token == "tca_1_2"


# --- certificates -----------------------------------------------------------------------------------------------------

CA = authority.create_authority(names.ClusterId("0011223344556677"), clock.SystemClock().wall())
PEM = CA.ca_pem.decode()
PEM_FORMS: dict[str, Callable[[str], bytes]] = {
    **FORMS,
    "explained": lambda text: f"Subject: CN = Zoë\n{text}".encode(),
    "indented": lambda text: "".join(f"    {line}\n" for line in text.splitlines()).encode(),
    "with its key": lambda text: CA.ca_key_pem + text.encode(),
}


def certificate_of_etcd(given: Given) -> str:
    found = engine.access_from_options("etcd://127.0.0.1:2379/t", given.file, None)
    assert found is not None
    return found.ca_pem


def certificate_of_a_variable(given: Given) -> str:
    given.cli.environment |= {"TIERCAST_CA": f"{given.file}\r", "TIERCAST_SERVER": "https://x:1\r\n"}
    done = given.cli.run("whoami")
    assert done.exit == 0, done.stderr
    assert given.cli.connected[-1].server == "https://x:1"
    return given.cli.connected[-1].ca


@pytest.mark.parametrize("form", PEM_FORMS)
@pytest.mark.parametrize("read", [certificate_of_etcd, certificate_of_a_variable])
def test_a_certificate_is_the_one_that_was_meant(read: Callable[[Given], str], form: str, given: Given) -> None:
    given.file.write_bytes(PEM_FORMS[form](PEM))
    found = read(given)
    assert join_lines.ca_fingerprint(found.encode("ascii")) == join_lines.ca_fingerprint(CA.ca_pem)
    assert "PRIVATE" not in found


@pytest.mark.parametrize("data", [b"", b"\xef\xbb\xbf\r\n"])
def test_an_empty_ca_file_does_not_switch_off_tls_to_etcd(data: bytes, given: Given) -> None:
    given.file.write_bytes(data)
    with pytest.raises(errors.UsageError, match="no certificate"):
        certificate_of_etcd(given)


@pytest.mark.parametrize("layout", ["\ufeff{0}\n", "# Société\r\n{0}\r\n", "\ufeff{0}\ufeff{0}"])
def test_the_ca_of_a_service_may_have_marks_and_comments(layout: str) -> None:
    assert len(connections.tls_context(layout.format(PEM.strip())).get_ca_certs()) == 1


@pytest.mark.parametrize("text", [" ", "\ufeff", "Société"])
def test_a_blank_ca_does_not_select_the_cas_of_the_machine(text: str) -> None:
    with pytest.raises(connections.InvalidCaError):
        connections.tls_context(text)


# --- a server's proxy -------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("form", FORMS)
def test_an_edited_proxy_file_names_the_same_proxy(form: str, tmp_path: pathlib.Path) -> None:
    (tmp_path / proxy_setting.FILE).write_bytes(FORMS[form]("http://proxy.example:3128\n"))
    assert proxy_setting.load(tmp_path) == proxy_setting.parse("http://proxy.example:3128")


def test_a_proxy_file_that_is_not_text_fails_the_connection(tmp_path: pathlib.Path) -> None:
    (tmp_path / proxy_setting.FILE).write_bytes(b"http://z\xf6e@proxy.example:3128")
    proxy = proxy_setting.load(tmp_path)
    assert proxy is not None
    with pytest.raises(http_proxy.ProxyError):
        proxy.request("hq.example:7401")


# --- JSON that a command wrote and a person moved ---------------------------------------------------------------------


def a_plan(given: Given) -> Any:
    plan = plan_file.read([str(given.file)])
    assert plan is not None
    return plan.source.files[0].text


def a_transaction(given: Given) -> Any:
    given.cli.system.answers[Verb.KV_TXN] = kv.Done(revision=45, responses=(kv.Response(op="put"),))
    assert given.cli.run("kv", "txn", str(given.file)).exit == 0
    assert given.cli.run("kv", "txn", stdin=given.data).exit == 0
    by_file, by_stdin = [request for verb, request in given.cli.system.requests if verb == Verb.KV_TXN]
    assert by_file == by_stdin
    return by_file.success[0].value


def a_domain(given: Given) -> Any:
    assert given.cli.run("domains", "import", str(given.file), "--domain", "branch").exit == 0
    return given.cli.system.request(Verb.DOMAIN_IMPORT).file.people[0].note


def results(given: Given) -> Any:
    shown = click.testing.CliRunner().invoke(compare.compare, [str(given.file)], input=given.data)
    assert "0 of 1 figures worse" in shown.output
    return saved.read([given.file]).figures[0].case


def json_text(value: object) -> str:
    return json.dumps(value, ensure_ascii=False)


TEXT = "für Zoë\u2028木"
PLAN = {
    "tiercast_plan": 1, "verdict": "allowed", "base": [1, 41], "base_digest": "b", "digest": "d", "text": "",
    "source": {"files": [{"name": "a.yaml", "text": TEXT}]},
}  # fmt: skip
CARRIED = {
    **msgspec.to_builtins(fake_mic_people.CARRIED),
    "people": [{"name": "ci", "role": "viewer", "password": "", "note": TEXT}],
}
MOVED: dict[str, tuple[Callable[[Given], Any], str]] = {
    "plan": (a_plan, json_text(PLAN)),
    "plan, sorted": (a_plan, json.dumps(PLAN, sort_keys=True, indent=2)),
    "kv txn": (a_transaction, json_text({"success": [{"op": "put", "key": "k", "value": TEXT}]})),
    "domains import": (a_domain, json_text(CARRIED)),
    "bench results": (results, json_text({"bench": "kv", "case": TEXT, "figure": "puts", "value": 3.0})),
}


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("kind", MOVED)
def test_what_a_command_wrote_is_read_again(kind: str, form: str, given: Given) -> None:
    read, text = MOVED[kind]
    given.file.write_bytes(FORMS[form](text + "\n"))
    assert read(given) == TEXT


@pytest.mark.parametrize("form", FORMS)
def test_an_identity_file_is_read_again(form: str) -> None:
    identity = authority.create_identity(CA, names.ServerId("n1"), clock.SystemClock().wall())
    data = authority.encode_bundle(identity, b"trust", b"admission", [("127.0.1.1", 7401)])
    assert authority.decode_bundle(FORMS[form](data.decode())) == authority.decode_bundle(data)


# --- what version 0.1.0 made of the same files ------------------------------------------------------------------------


def of_version_0_1_0(file: pathlib.Path) -> str:
    """As it read a passphrase file."""
    with file.open(encoding="utf-8", errors="surrogateescape") as opened:
        return opened.readline().rstrip("\r\n")


def sealed_by_version_0_1_0(given: Given) -> bytes:
    given.patched.setattr(passphrases, "COST", 2)
    return passphrases.encrypt(b"keys", of_version_0_1_0(given.file))


def opened(sealed: bytes, given: Given) -> bytes:
    return passphrases.decrypt(sealed, passphrase_option.read_bytes(str(given.file), io.BytesIO(), new=False))


@pytest.mark.parametrize("form", [*SECRET_FORMS, "Latin-1", "no text"])
def test_what_was_sealed_by_a_file_is_opened_by_that_file(form: str, given: Given) -> None:
    others = {"Latin-1": PASSWORD.encode("latin-1"), "no text": b"\x01\xfe\0\x07 and more than twelve\n"}
    given.file.write_bytes(others.get(form) or SECRET_FORMS[form](PASSWORD + "\n"))
    assert opened(sealed_by_version_0_1_0(given), given) == b"keys"


@pytest.mark.parametrize("form", ["Notepad", "PowerShell", "UTF-8 with a mark"])
def test_what_was_sealed_by_a_file_with_a_mark_is_opened_by_typing(form: str, given: Given) -> None:
    given.file.write_bytes(FORMS[form](PASSWORD + "\n"))
    assert of_version_0_1_0(given.file) != PASSWORD
    sealed = sealed_by_version_0_1_0(given)
    given.file.write_bytes(PASSWORD.encode())
    assert opened(sealed, given) == b"keys"


def test_a_wrong_password_is_sent_once(given: Given) -> None:
    given.cli.system.answers[Verb.LOGIN] = base.Problem("unauthenticated", "wrong name or password")
    done = given.cli.run("login", "bob@branch", "--password-stdin", stdin=FORMS["Notepad"](PASSWORD + "\n"))
    assert (done.exit, given.cli.system.request(Verb.LOGIN).password) == (9, PASSWORD)
    assert [verb for verb, _ in given.cli.system.requests].count(Verb.LOGIN) == 1


def test_a_line_is_not_waited_behind() -> None:
    """A program that pipes a password in may keep the pipe open."""

    class Open(io.BytesIO):
        def read(self, _size: int | None = -1) -> bytes:
            raise AssertionError("more than a line was read")

    assert secret_input.read_stdin(Open(f"{PASSWORD}\n".encode())) == PASSWORD
