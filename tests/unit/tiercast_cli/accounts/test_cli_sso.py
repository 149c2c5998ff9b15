"""`tiercast sso` and `tiercast login --sso`, against a coordinator that responds from a table."""

import http.client
import socket
import webbrowser

import pytest

from tests.support import fake_mic_people, terminal
from tiercast.api import base, people, sso
from tiercast.connection import contexts
from tiercast_cli.console import exits

Verb = base.Verb
REDIRECT = "/sso/callback?code=c0de&state=5e"


@pytest.fixture
def shell(tmp_path):
    return terminal.Terminal(tmp_path)


@pytest.fixture
def occupied_port():
    with socket.create_server(("127.0.0.1", 0)) as other:
        yield str(other.getsockname()[1])


def saved_token(shell):
    return contexts.read(contexts.path(shell.environment)).contexts["demo"].token


def test_login_receives_the_redirect_on_loopback_and_ignores_other_requests(shell, monkeypatch):
    with socket.socket() as reserved:  # bound but not listening, so that no other process is given the port
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("127.0.0.1", 0))
        port = reserved.getsockname()[1]

        def browse(_url):
            for path in ("/favicon.ico", "/sso/callback?code=other&state=other", REDIRECT):
                connection = http.client.HTTPConnection("127.0.0.1", port)
                connection.request("GET", path)
                connection.getresponse().read()
                connection.close()

        monkeypatch.setattr(webbrowser, "open", browse)
        shell.environment["DISPLAY"] = ":0"
        result = shell.run("login", "--sso", "--port", str(port))
    assert (result.exit, saved_token(shell)) == (0, fake_mic_people.ISSUED.token)
    assert shell.system.request(Verb.SSO_START) == sso.Start(f"http://127.0.0.1:{port}")
    assert shell.system.request(Verb.SSO_FINISH) == sso.Finish(ticket="ticket", query="code=c0de&state=5e")
    assert "c0de" not in result.stderr + result.out


def test_login_accepts_a_pasted_address_and_waits_for_a_failover(shell, occupied_port):
    shell.system.answers[Verb.SSO_FINISH] = [base.Problem("no_coordinator", "none"), fake_mic_people.ISSUED]
    pasted = f"\nc0de\n 'http://127.0.0.1:8250{REDIRECT}#' \r\n"
    result = shell.run("login", "--sso", "--ttl", "1h", "--port", occupied_port, typed=pasted)
    assert (result.exit, saved_token(shell)) == (0, fake_mic_people.ISSUED.token)
    request = shell.system.request(Verb.SSO_FINISH)
    assert (request.query, request.ttl_s) == ("code=c0de&state=5e", 3600.0)


def test_login_fails_at_once_if_the_redirect_cannot_arrive(shell, occupied_port):
    assert shell.run("login", "--sso", "--port", occupied_port).exit == exits.Exit.USAGE


def test_login_keeps_the_one_time_secret_and_rejects_contradicting_options(shell):
    for words in (("--sso", "ada"), ("--sso", "--password-stdin"), ("ada", "--no-browser")):
        assert shell.run("login", *words).exit == exits.Exit.USAGE
    shell.system.answers[Verb.WHOAMI] = base.Who("admin", "administrator", "cluster", first=True)
    assert (shell.run("login", "--sso").exit, saved_token(shell)) == (exits.Exit.CONFLICT, "secret-token")


def test_configure_sends_only_the_given_options_and_at_first_the_address_of_the_context(shell):
    assert shell.run("sso", "configure", "--session-ttl", "8h", "--ca", "").exit == 0
    assert shell.system.request(Verb.SSO_CONFIGURE) == sso.Configure(session_ttl_s=28800.0, ca_pem="")
    shell.system.answers[Verb.SSO_SHOW] = [base.Problem("not_found", "off"), fake_mic_people.SSO]
    result = shell.run("sso", "configure", "--issuer", "https://login.example.com", "--client-id", "tiercast")
    assert shell.system.request(Verb.SSO_CONFIGURE).web_urls == (shell.system.place,)
    assert "http://127.0.0.1:8250/sso/callback" in result.stderr


def test_the_other_commands_send_their_requests(shell):
    assert "operator at north" in shell.run("sso", "show").out
    for words, verb, request in (
        (("map", "/a b", "viewer", "--site", "north"), Verb.SSO_MAP,
         sso.MapGroup(group="/a b", role="viewer", sites=people.SiteLimit("north"))),
        (("unmap", "/a b"), Verb.SSO_UNMAP, sso.UnmapGroup("/a b")),
        (("revoke", "--all"), Verb.SSO_REVOKE, sso.Revoke(everyone=True)),
        (("disable", "--yes"), Verb.SSO_DISABLE, sso.Disable()),
    ):  # fmt: skip
        assert (shell.run("sso", *words).exit, shell.system.request(verb)) == (0, request)
