"""The secrets of `client.settings` and `kv exec`, with a real coordinator and web role."""

import dataclasses
import logging
import queue
import subprocess
import threading

import msgspec
import pydantic
import pytest

import tiercast
from tests.integration.client import report_threads, reports_world
from tests.integration.client.reports_world import FOLDERS, Pool, await_states, listed
from tests.support import conditions, installation
from tiercast import errors, transport
from tiercast.api import base, people, readers, secrets
from tiercast.settings import reports
from tiercast_cli.console import exits
from tiercast_core.settings import settings_variables
from tiercast_core.trust import tokens

pytestmark = pytest.mark.integration
system, client = reports_world.system, reports_world.client
folder, environment = reports_world.folder, reports_world.environment
PASSWORD = "correct horse"


class Login(pydantic.BaseModel):
    size: int = 5
    password: str = "default"

    @pydantic.field_validator("password")
    @classmethod
    def check(cls, password):
        if len(password) < 7:
            raise ValueError(f"{password} is too short")
        return password


def put_secret(system, name, value):
    system.request(base.Verb.SECRET_PUT, secrets.Put(name=name, value=value.encode()))


def revealing_client(system, folder):
    return system.client(system.new_token(next(FOLDERS)[:-1], scopes=(f"kv:{folder}:r", f"reveal:{folder}")))


def test_a_rotation_reaches_the_program_and_no_value_leaves_it(system, client, folder, tmp_path, caplog):
    caplog.set_level(logging.DEBUG, "tiercast")
    seen, cache = queue.SimpleQueue(), tmp_path / "cache"
    client.put(f"{folder}size", "1")
    put_secret(system, f"{folder}password", PASSWORD)
    settings = revealing_client(system, folder).settings(folder, Login, secrets=folder, cache=cache, on_change=seen.put)
    with settings:
        assert settings.current == Login(size=1, password=PASSWORD)
        put_secret(system, f"{folder}password", "horse")
        (rejected,) = await_states(system, folder, "rejected")
        texts = [rejected["reason"], repr(settings.error), repr(settings._state.snapshot)]
        client.put(f"{folder}size", "many")
        conditions.until(lambda: "size" in settings.error.message)
        put_secret(system, f"{folder}password", "another horse")
        assert seen.get(timeout=conditions.EFFECT_S) == Login(size=1, password="another horse")
        await_states(system, folder, "rejected")
    assert "password" in rejected["reason"]
    assert "horse" not in " ".join([*texts, caplog.text, cache.read_text()])
    with revealing_client(system, folder).settings(folder, Login, secrets=folder, cache=cache) as settings:
        assert settings.current == Login(size=1, password="another horse")


def test_a_program_does_not_start_without_its_secrets(system, client, folder, tmp_path):
    cache = tmp_path / "cache"
    client.put(f"{folder}size", "1")
    put_secret(system, f"{folder}password", PASSWORD)
    revealing_client(system, folder).settings(folder, Login, secrets=folder, cache=cache).close()
    offline = tiercast.Client(servers="https://127.0.0.1:1", ca=system.ca, token=system.world.token.text, retry=0)
    reader = system.client(system.new_token("plain", scopes=(f"kv:{folder}:r",)))
    for source, error in ((offline, tiercast.UnreachableError), (reader, tiercast.NotAllowedError)):
        for file in (cache, None):
            with pytest.raises(error):
                source.settings(folder, Login, secrets=folder, cache=file)
    with pytest.raises(tiercast.UsageError):
        client.settings(folder, Login, secrets="")


def test_the_cache_for_secrets_starts_a_program_during_an_outage_until_the_token_is_rejected(
    system, client, folder, tmp_path
):
    options = {"secrets": folder, "secret_cache": (file := tmp_path / "secrets"), "cache": tmp_path / "keys"}
    offline = system.client(retry=0, path="https")
    client.put(f"{folder}size", "1")
    put_secret(system, f"{folder}password", PASSWORD)
    with client.settings(folder, Login, **options) as settings:
        client.put(f"{folder}size", "many")
        conditions.until(lambda: settings.error)
        put_secret(system, f"{folder}password", "another horse")
        conditions.until(lambda: settings.current.password == "another horse")
    assert (file.stat().st_mode & 0o777, "horse" in options["cache"].read_text()) == (0o600, False)

    with pytest.MonkeyPatch.context() as outage:
        outage.setattr(system, "ask", refuse_as_without_a_leader)
        with offline.settings(folder, Login, **options) as settings:
            assert (settings.current, transport.is_temporary(settings.error)) == (
                Login(size=1, password="another horse"),
                True,
            )
        with pytest.raises(tiercast.NoCoordinatorError):
            offline.settings(folder, Login, secrets="other/", secret_cache=file)

    with pytest.raises(tiercast.NotAllowedError):
        system.client(system.new_token("keys-only", scopes=(f"kv:{folder}:r",))).settings(folder, Login, **options)
    assert [path.name for path in tmp_path.iterdir()] == ["keys"]
    for wrong in ({"secret_cache": file, "cache": file}, options | {"cache": file}):
        with pytest.raises(tiercast.UsageError):
            client.settings(folder, Login, **wrong)


async def refuse_as_without_a_leader(_verb, _data):
    raise tiercast.NoCoordinatorError("no coordinator is responding")


def test_a_running_program_deletes_its_cache_for_secrets_when_its_token_is_revoked(system, folder, tmp_path, client):
    client.put(f"{folder}size", "1")
    put_secret(system, f"{folder}password", PASSWORD)
    token = system.new_token("revoked", scopes=(f"kv:{folder}:r", f"reveal:{folder}"))
    with system.client(token).settings(folder, Login, secrets=folder, secret_cache=tmp_path / "secrets") as settings:
        assert PASSWORD in (tmp_path / "secrets").read_text()
        system.request(base.Verb.TOKEN_REVOKE, people.RevokeToken(token=tokens.public_id(token)))
        conditions.until(lambda: isinstance(settings.error, errors.UnauthenticatedError))
        assert (list(tmp_path.iterdir()), settings.current.password) == ([], PASSWORD)


class Keys(pydantic.BaseModel):
    size: int = 5
    signing: pydantic.SecretStr = pydantic.SecretStr("for development")
    visitor: str | None = None


def test_a_removed_secret_revokes_access_but_never_becomes_a_default_in_silence(system, client, folder):
    client.put(f"{folder}size", "2")
    for name in ("signing", "visitor"):
        put_secret(system, folder + name, PASSWORD)
    with client.settings(folder, Keys, secrets=folder) as settings:
        for name in ("signing", "visitor"):
            system.request(base.Verb.SECRET_REMOVE, secrets.Remove(name=folder + name))
        client.put(f"{folder}size", "1")
        conditions.until(lambda: settings.current == Keys(size=1, signing=PASSWORD, visitor=None))
        assert f"{folder}signing" in settings.error.message
        await_states(system, folder, "current")
        status = system.request(base.Verb.SECRET_STATUS, secrets.Query(prefix=folder))
        assert uses(status["programs"]) == [("signing", 1, "removed")]

        for model in (Keys, dataclasses.make_dataclass("Plain", [("size", int), ("signing", str, "changeme")])):
            with pytest.raises(tiercast.InvalidSettingsError, match=f"{folder}signing"):
                client.settings(folder, model, secrets=folder)
        report_threads.await_last_reports()
        revoked = dataclasses.make_dataclass("Revoked", [("size", int), ("visitor", str | None, None)])
        with client.settings(folder, revoked, secrets=folder) as restarted:
            assert restarted.current == revoked(1)
            await_states(system, folder, "current", "current")  # its first report replaces the failed starts

        put_secret(system, f"{folder}signing", "another horse")
        conditions.until(lambda: settings.error is None)
        assert settings.current.signing.get_secret_value() == "another horse"
        await_states(system, folder, "current")


def uses(programs):
    return [(one["name"].rpartition("/")[2], one["version"], one["state"]) for one in programs["uses"]]


def test_a_program_with_an_old_password_is_awaited_and_named(system, client, folder):
    def status():
        return uses(system.request(base.Verb.SECRET_STATUS, secrets.Query(prefix=folder))["programs"])

    gate, name = threading.Event(), f"{folder}password"
    for one in (name, f"{folder}unused"):
        put_secret(system, one, PASSWORD)
    client.put(f"{folder}size", "1")
    reader = revealing_client(system, folder)
    with reader.settings(folder, Login, secrets=folder, on_change=lambda _login: gate.wait(conditions.EFFECT_S)):
        await_states(system, folder, "current")
        stored = system.request(base.Verb.SECRET_PUT, secrets.Put(name=name, value=b"another horse"))
        assert uses(stored["programs"]) == [("password", 1, "current")]
        assert [(one["state"], one["has_old_secrets"]) for one in listed(system, folder)] == [("waiting", True)]
        assert status() == [("password", 1, "outdated")]
        gate.set()
        assert system.request(base.Verb.KV_READERS, readers.ListReaders(prefix=folder, wait_s=20.0))["current"] == 1
        rotated = system.request(base.Verb.SECRET_ROTATE, secrets.Rotate(patterns=(f"{folder}*",), dry_run=True))
        assert uses(rotated["programs"]) == [("password", 2, "current")]
        removed = system.request(base.Verb.SECRET_REMOVE, secrets.Remove(name=name))
        assert uses(removed["programs"]) == [("password", 2, "current")]
        assert status() == [("password", 2, "removed")]
    conditions.until(lambda: not status())


def test_only_a_token_that_reveals_secrets_reports_them_and_an_old_client_may_use_any(system, client, folder):
    put_secret(system, f"{folder}password", PASSWORD)
    ack = readers.Ack(prefix=folder, id="a", revision=client.put(f"{folder}size", "1"), keys=1)
    api = revealing_client(system, folder)._api
    with pytest.raises(tiercast.NotAllowedError):
        reports.send_ack(api, msgspec.structs.replace(ack, secrets=readers.SecretsInUse(prefix="other/", state="a")))
    reports.send_ack(api, ack)
    await_states(system, folder, "current")
    programs = system.request(base.Verb.SECRET_STATUS, secrets.Query(prefix=folder))["programs"]
    assert uses(programs) == [("password", 0, "unknown")]


def test_a_withheld_secret_is_an_error_only_if_a_field_needs_it(system, client, folder, monkeypatch, caplog):
    async def receivers(_ctx):
        return {f"{folder}password": ()}

    monkeypatch.setattr("coordinator.secrets.revisions.receivers_by_secret", receivers)
    put_secret(system, f"{folder}password", PASSWORD)
    put_secret(system, f"{folder}size", "7")
    with client.settings(folder, Pool, secrets=folder, allow_empty=True) as settings:
        put_secret(system, f"{folder}size", "8")
        conditions.until(lambda: settings.current.size == 8)
    assert [f"{folder}password" in message for message in caplog.messages] == [True]
    with pytest.raises(tiercast.InvalidSettingsError, match="withholds"):
        client.settings(folder, Login, secrets=folder)


def test_exec_passes_secrets_and_nested_names(system, client, folder, environment, tmp_path):
    client.put(f"{folder}db/pool-size", "5")
    put_secret(system, f"{folder}db/password", PASSWORD)
    command = [installation.command(), "kv", "exec", folder, "--secrets", folder, "--env-prefix", "SHOP_"]
    printing = ["--", "printenv", "SHOP_DB__POOL_SIZE", "SHOP_DB__PASSWORD"]
    options = ["--separator", "__", "--cache", tmp_path / "cache"]
    done = subprocess.run([*command, *options, *printing], env=environment, capture_output=True, text=True, check=True)
    assert (done.stdout, done.stderr, listed(system, folder)) == (f"5\n{PASSWORD}\n", "", [])
    assert PASSWORD not in (tmp_path / "cache").read_text()
    done = subprocess.run([*command, "--local", *printing], env=environment, capture_output=True, check=False)
    assert (done.returncode, done.stdout) == (exits.Exit.USAGE, b"")


def test_exec_warns_of_a_name_that_contains_its_separator():
    texts = dict.fromkeys(("a/b_c", "a--b", "c_/d"), "")
    assert [len(settings_variables.Variables("", separator).warnings(texts, {})) for separator in ("__", "_")] == [2, 0]
