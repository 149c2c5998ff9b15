"""`secret put` with a real coordinator, and with programs that read the secret as a setting."""

import contextlib
import os
import subprocess
import threading

import pydantic
import pytest

from tests.support import conditions, direct_world, installation
from tiercast.api import base, secrets
from tiercast.settings import sources
from tiercast_cli.console import exits

pytestmark = pytest.mark.integration


class Login(pydantic.BaseModel):
    password: str = pydantic.Field(min_length=4)


@pytest.fixture(scope="module")
def system(tmp_path_factory):
    with direct_world.running(tmp_path_factory.mktemp("secrets")) as running:
        yield running


@pytest.fixture
def client(system, monkeypatch):
    monkeypatch.setattr(sources, "SECRETS_S", 0.05)
    with contextlib.closing(system.client()) as own:
        yield own


def environment(system):
    token = system.world.token.text
    return os.environ | {"TIERCAST_SERVER": system.url, "TIERCAST_CA": str(system.ca), "TIERCAST_TOKEN": token}


def store(system, name, value):
    system.request(base.Verb.SECRET_PUT, secrets.Put(name=name, value=value.encode()))


def put_and_wait(system, name, value):
    command = [installation.command(), "secret", "put", name]
    return subprocess.run(command, input=value, env=environment(system), capture_output=True, text=True, check=False)


def await_status(system, prefix, uses, unconfirmed=()):
    def read():
        found = system.request(base.Verb.SECRET_STATUS, secrets.Query(prefix=prefix))["programs"]
        return [[one["state"] for one in found[field]] for field in ("uses", "unconfirmed")]

    conditions.until(lambda: read() == [list(uses), list(unconfirmed)], read)


def test_a_wait_ends_when_the_program_has_the_password_or_has_failed_with_it(system, client):
    store(system, "shop/password", "first")
    client.put("shop/user", "shop")
    with client.settings("shop/", Login, secrets="shop/", on_change=lambda new: 1 / (new.password != "zero")) as live:
        await_status(system, "shop/", ["current"])
        assert (put_and_wait(system, "shop/password", "second").returncode, live.current.password) == (0, "second")
        for wrong in ("no", "zero"):
            done = put_and_wait(system, "shop/password", wrong)
            assert (done.returncode, "has failed in" in done.stderr) == (exits.Exit.FAILED, True)


def test_a_secret_that_was_removed_and_set_again_is_awaited_despite_its_version_number(system, client):
    gate = threading.Event()
    store(system, "till/password", "first")
    client.put("till/user", "till")
    with client.settings("till/", Login, secrets="till/", on_change=lambda _login: gate.wait(conditions.EFFECT_S)):
        await_status(system, "till/", ["current"])
        system.request(base.Verb.SECRET_REMOVE, secrets.Remove(name="till/password"))
        system.world.clock.ahead += 1  # the digest of a folder has the time at which each secret was set
        store(system, "till/password", "second")
        await_status(system, "till/", ["current"], ["waiting"])
        gate.set()
        await_status(system, "till/", ["current"])


def test_a_program_of_kv_exec_stays_listed_until_it_is_ready(system):
    store(system, "web/password", "first")
    options = ["--secrets", "web/", "--restart", "--ready", "false", "--", "sleep", "600"]
    with subprocess.Popen([installation.command(), "kv", "exec", "web/", *options], env=environment(system)) as process:
        try:
            await_status(system, "web/", ["unknown"])
        finally:
            process.terminate()


def test_a_program_whose_inherited_variable_overrides_the_secret_is_listed_so(system):
    def read():
        uses = system.request(base.Verb.SECRET_STATUS, secrets.Query(prefix="mail/"))["programs"]["uses"]
        return [(one["version"], one.get("is_overridden")) for one in uses]

    store(system, "mail/password", "first")
    command = [installation.command(), "kv", "exec", "mail/", "--secrets", "mail/", "--restart", "--", "sleep", "600"]
    with subprocess.Popen(command, env=environment(system) | {"MAIL_PASSWORD": "inherited"}) as process:
        try:
            conditions.until(lambda: read() == [(1, True)], read)
            done = put_and_wait(system, "mail/password", "first")
            assert (done.returncode, "no effect on sleep" in done.stderr) == (0, True), done
        finally:
            process.terminate()
