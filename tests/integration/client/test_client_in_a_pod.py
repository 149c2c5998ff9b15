"""The client and the command line log in with the token file of a pod, and follow the kubelet's changes of it."""

import contextlib
import dataclasses
import pathlib
import subprocess
import sys

import pytest

import tiercast
from coordinator.api.direct import server as direct_server
from tests.support import conditions, direct_world, kubernetes_api
from tiercast import direct, errors
from tiercast.api import base, people, pods
from tiercast.common import limits
from tiercast.connection import client_token, selection

pytestmark = pytest.mark.integration
Verb = base.Verb


@dataclasses.dataclass
class App:
    colour: str = "white"


@pytest.fixture
def system(tmp_path, monkeypatch):
    monkeypatch.setattr(direct_server, "RECHECK_S", 0.05)
    with kubernetes_api.running() as api, direct_world.running(tmp_path) as running:
        running.api, running.file, api.wall = api, tmp_path / "token", running.world.clock.wall
        running.request(Verb.POD_CONFIGURE, pods.Configure(issuer=api.issuer, ca_pem=api.ca_pem))
        running.request(Verb.POD_ALLOW, pods.Allow("shop/web", ("kv:app/:rw",)))
        project(running, api.token())
        variables = {selection.SERVER: running.url, selection.CA: running.ca, selection.TOKEN_FILE: running.file}
        for name, value in variables.items():
            monkeypatch.setenv(name, str(value))
        yield running


def project(system, token):
    (new := system.file.with_name("new")).write_text(token)
    new.replace(system.file)


def sessions(system):
    listed = system.request(Verb.TOKENS, people.ListTokens())["tokens"]
    return [one for one in listed if one["name"] == "pod:shop/web"]


@pytest.mark.parametrize("path", ["direct", "https"])
def test_a_watch_outlasts_the_end_of_its_session(system, path):
    system.is_older = path == "https"
    with contextlib.closing(tiercast.Client()) as client, contextlib.closing(client.watch("app/colour")) as watch:
        next(watch)
        for colour in ("red", "green"):
            system.world.clock.ahead += 1
            system.request(Verb.TOKEN_REVOKE, people.RevokeToken(sessions(system)[0]["id"]))
            client.put("app/colour", colour)
            assert [event.item.value for event in next(watch).events] == [colour]


def test_a_program_that_only_follows_its_settings_extends_its_session_with_each_new_token(system, monkeypatch):
    monkeypatch.setattr(client_token, "CHECK_S", 0.0)
    monkeypatch.setattr(direct, "REFRESH_S", 0.05)
    monkeypatch.setattr(direct, "REFRESH_MAX_S", 0.05)
    system.client(path="https").put("app/colour", "red")
    with contextlib.closing(tiercast.Client()) as client, contextlib.closing(client.settings("app/", App)):
        (before,) = sessions(system)
        system.world.clock.ahead += 480
        project(system, system.api.token())
        conditions.until(lambda: sessions(system)[0]["expires"] >= before["expires"] + 480, "an extension")


def test_a_client_keeps_its_session_while_the_file_is_expired_or_missing(system, monkeypatch):
    monkeypatch.setattr(client_token, "CHECK_S", 0.0)
    system.is_older = True
    with contextlib.closing(tiercast.Client()) as client:
        client.put("app/colour", "red")
        project(system, late := system.api.token(pod="web-1", jti="another"))
        system.world.clock.ahead += 3600
        client.put("app/colour", "green")
        system.file.unlink()
        client.put("app/colour", "blue")
        project(system, late)
        system.world.clock.ahead += limits.POD_SESSION_S
        with pytest.raises(errors.UnauthenticatedError, match="service account token has expired"):
            client.get("app/colour")
        project(system, system.api.token())
        assert client.get("app/colour").value == "blue"


def test_the_file_may_hold_a_tiercast_token_and_a_given_token_comes_first(system):
    system.file.write_text(f"\ufeff{system.new_token('shop', scopes=('kv:other/:rw',))}\r\n")
    with contextlib.closing(tiercast.Client()) as client:
        client.put("other/colour", "red")
    system.file.write_text("no token\n")
    with contextlib.closing(tiercast.Client()) as client, pytest.raises(errors.UsageError, match="no token"):
        client.get("app/colour")
    with contextlib.closing(tiercast.Client(token=system.new_token("guest", "viewer"))) as client:
        assert client.get("other/colour").value == "red"


def test_kv_exec_logs_in_with_the_token_file(system):
    system.client(path="https").put("app/colour", "red")
    argv = [
        pathlib.Path(sys.executable).with_name("tiercast"),
        "kv",
        "exec",
        "app/",
        "--",
        "printenv",
        "APP_COLOUR",
    ]
    done = subprocess.run(argv, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (0, "red\n"), done.stderr
