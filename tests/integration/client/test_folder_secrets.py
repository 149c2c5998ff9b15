"""Files with passwords reach their programs through a real coordinator, and the passwords appear nowhere else."""

import contextlib
import dataclasses
import json
import os
import subprocess

import pytest

import tiercast
from tests.support import conditions, direct_world, installation
from tiercast import errors
from tiercast.api import base, readers, secrets
from tiercast.settings import sources
from tiercast_cli.console import exits

pytestmark = pytest.mark.integration
WORD, NEXT, KEY = "Xk3vT9qLm2Rw", "Zp7nB4sYc8Hd", "base64:c2hvcC1rZXktZm9yLXRoZS10ZXN0cy0xMjM0NTY3OA=="
LARAVEL = f"""APP_NAME=Shop
APP_KEY={KEY}
APP_DEBUG=false
DB_USERNAME=shop
DB_PASSWORD={WORD}
DATABASE_URL="mysql://${{DB_USERNAME}}:${{DB_PASSWORD}}@db/shop"
REDIS_PASSWORD=null
AWS_SECRET_ACCESS_KEY=
MAIL_FROM_NAME="${{APP_NAME}}"
"""
SPRING = {
    "server": {"port": 8080},
    "spring": {"datasource": {"username": "shop", "password": WORD}, "mail": {"password": "${MAIL_PASSWORD}"}},
    "users": [{"name": "admin", "password": NEXT}],
}


@dataclasses.dataclass
class Database:
    host: str
    password: str = "default"


@dataclasses.dataclass
class Host:
    host: str


@pytest.fixture(scope="module")
def system(tmp_path_factory):
    with direct_world.running(tmp_path_factory.mktemp("passwords")) as running:
        yield running


def run(system, *words, text="", token="", code=exits.Exit.OK):
    own = {"TIERCAST_SERVER": system.url, "TIERCAST_CA": str(system.ca)}
    own["TIERCAST_TOKEN"] = token or system.world.token.text
    command = [installation.command(), *map(str, words)]
    done = subprocess.run(command, input=text, env=os.environ | own, capture_output=True, text=True, check=False)
    assert done.returncode == code, done.stderr
    return done


def apply(system, folder, text, *options, **how):
    return run(system, "kv", "apply", "-", folder, "--yes", "--stages", "none", *options, text=text, **how)


def await_reader(system, folder):
    conditions.until(lambda: system.request(base.Verb.KV_READERS, readers.ListReaders(prefix=folder))["readers"])


def assert_no_leak(system, *outputs):
    stored = system.portal.call(system.mic.ctx.store.scan, b"/").items
    texts = [*(one.stdout + one.stderr for one in outputs), *(repr(item.key + item.value) for item in stored)]
    assert not [word for word in (WORD, NEXT, KEY) for text in texts if word in text]


def test_a_laravel_file_reaches_its_program_in_three_commands(system, tmp_path):
    (file := tmp_path / ".env").write_text(LARAVEL)
    system.request(base.Verb.SECRET_PUT, secrets.Put(name="laravel/OTHER", value=b"other"))
    refused = run(system, "kv", "apply", file, "laravel/", "--yes", code=exits.Exit.INVALID)
    applied = run(system, "kv", "apply", file, "laravel/", "--yes", "--secrets")
    started = run(system, "kv", "exec", "laravel/", "--keep-names", "--", "env")
    variables = dict(line.partition("=")[::2] for line in started.stdout.splitlines())
    wanted = {"APP_KEY": KEY, "DB_PASSWORD": WORD, "DATABASE_URL": f"mysql://shop:{WORD}@db/shop", "OTHER": None}
    assert {name: variables.get(name) for name in wanted} == wanted
    assert_no_leak(system, refused, applied)
    token = system.new_token("laravel", "viewer")
    denied = run(system, "kv", "exec", "laravel/", "--", "echo", "started", token=token, code=exits.Exit.NOT_ALLOWED)
    assert (denied.stdout, "reveal:laravel/" in denied.stderr) == ("", True)


def test_a_spring_file_reaches_its_program_with_its_types(system, tmp_path):
    (file := tmp_path / "application.yml").write_text(json.dumps(SPRING))
    applied = run(system, "kv", "apply", file, "spring/", "--yes", "--secrets")
    name = "SPRING_APPLICATION_JSON"
    assert json.loads(run(system, "kv", "exec", "spring/", "--env-json", name, "--", "printenv", name).stdout) == SPRING
    assert_no_leak(system, applied)


def test_a_running_program_gets_a_new_secret_and_its_rotation_and_no_default_replaces_it(system, monkeypatch):
    monkeypatch.setattr(sources, "SECRETS_S", 0.05)
    apply(system, "till/", "db: {host: a}")
    client = system.client(system.new_token("till", "viewer", scopes=("kv:till/:r", "reveal:till/")))
    with client.settings("till/db/", Database) as settings:
        await_reader(system, "till/")
        added = apply(system, "till/", f"db: {{host: a, password: {WORD}}}", "--secrets")
        assert settings.current.password == WORD
        rotated = apply(system, "till/", f"db: {{host: a, password: {NEXT}}}")
        assert settings.current.password == NEXT
        system.request(base.Verb.SECRET_REMOVE, secrets.Remove(name="till/db/password"))
        conditions.until(lambda: settings.error)
        assert settings.current.password == NEXT
    with pytest.raises(errors.TiercastError, match="till/db/password"):
        client.settings("till/db/", Database)
    assert_no_leak(system, added, rotated)


def test_the_apply_writes_nothing_while_a_running_program_lacks_the_scope(system):
    apply(system, "hr/", "host: a")
    client, text = system.client(system.new_token("hr", "viewer")), f"{{host: b, password: {WORD}}}"
    with client.settings("hr/", Database) as settings:
        await_reader(system, "hr/")
        assert "reveal:hr/" in apply(system, "hr/", text, "--secrets", code=exits.Exit.CONFLICT).stderr
        assert settings.current.host == "a"
        assert not system.request(base.Verb.SECRETS, secrets.Query(prefix="hr/"))["secrets"]
    conditions.until(lambda: not system.request(base.Verb.KV_READERS, readers.ListReaders(prefix="hr/"))["readers"])
    apply(system, "hr/", text, "--secrets")
    with client.settings("hr/", Host) as settings:  # it does not use the password
        assert settings.current.host == "b"


def test_the_apply_writes_nothing_while_a_client_of_an_earlier_release_reads_the_folder(system):
    apply(system, "old/", "host: a")
    system.request(base.Verb.KV_ACK, readers.Ack(prefix="old/", id="0123", program="legacy", revision=1))
    assert "legacy" in apply(system, "old/", f"password: {WORD}", "--secrets", code=exits.Exit.CONFLICT).stderr


def test_only_the_cache_for_secrets_has_the_password_and_starts_the_program_during_an_outage(system, tmp_path):
    apply(system, "crm/", f"{{host: a, password: {WORD}}}", "--secrets")
    plain, private = tmp_path / "plain", tmp_path / "private"
    system.client().settings("crm/", Database, cache=plain, secret_cache=private).close()
    assert WORD not in plain.read_text()
    with contextlib.closing(tiercast.Client(servers="https://127.0.0.1:1", ca=system.ca, token="a", retry=0)) as client:
        with client.settings("crm/", Database, secret_cache=private) as settings:
            assert settings.current.password == WORD
        with pytest.raises(errors.UnreachableError, match="crm/password"):
            client.settings("crm/", Database, cache=plain)
