"""`kv exec --env-json` with a real coordinator."""

import contextlib
import json
import os
import subprocess

import pytest

from tests.support import conditions, direct_world, installation, terminal
from tiercast.api import base, secrets
from tiercast.connection.portable import runtimes
from tiercast.settings import deferred, sources
from tiercast_cli.console import exits
from tiercast_core.settings import settings_variables

pytestmark = pytest.mark.integration


@pytest.fixture(scope="module")
def system(tmp_path_factory):
    with direct_world.running(tmp_path_factory.mktemp("json")) as running:
        yield running


def run(system, *words, text=""):
    own = {"TIERCAST_SERVER": system.url, "TIERCAST_CA": str(system.ca), "TIERCAST_TOKEN": system.world.token.text}
    command = [installation.command(), *map(str, words)]
    return subprocess.run(command, input=text, env=os.environ | own, capture_output=True, text=True, check=True)


def test_the_program_gets_the_file_and_its_secrets_in_one_variable(system, tmp_path):
    values = {"origins": ["a.example", "b.example"], "urls": {"defaultZone": "Köln"}}
    run(system, "kv", "apply", "-", "shop/", "--yes", text=json.dumps(values))
    system.request(base.Verb.SECRET_PUT, secrets.Put(name="shop/db/pin", value=b"1234"))
    options = ("--env-json", "NODE_CONFIG", "--secrets", "shop/", "--cache", tmp_path / "cache")
    done = run(system, "kv", "exec", "shop/", *options, "--", "env")
    variables = dict(line.partition("=")[::2] for line in done.stdout.splitlines())
    assert json.loads(variables["NODE_CONFIG"]) == values | {"db": {"pin": "1234"}}
    assert ([name for name in variables if name.startswith("SHOP")], done.stderr) == ([], "")


def test_a_removed_secret_leaves_the_variable(system, monkeypatch):
    monkeypatch.setattr(sources, "SECRETS_S", 0.05)
    system.request(base.Verb.SECRET_PUT, secrets.Put(name="till/pin", value=b"1234"))
    with contextlib.closing(system.client()) as client:
        client.put("till/tax", "19")
        source, converter = (
            sources.Store(lambda: client._api, "till/", "till/"),
            settings_variables.JsonVariable("A"),
        )
        with deferred.DeferredSettings(source, converter, None, "till") as settings:
            runtimes.run(settings.begin(runtimes.BLOCKING))
            system.request(base.Verb.SECRET_REMOVE, secrets.Remove(name="till/pin"))
            conditions.until(lambda: settings.current == {"A": '{"tax":19}'})


@pytest.mark.parametrize(
    "options", [("INHERITED",), ("NODE_OPTIONS",), ("",), ("A", "--env-prefix="), ("A", "--separator", "__")]
)
def test_an_unusable_name_or_combination_is_a_usage_error(tmp_path, options):
    cli = terminal.Terminal(tmp_path)
    cli.environment["INHERITED"] = "{}"
    assert cli.run("kv", "exec", "shop/", "--env-json", *options, "--", "true").exit == exits.Exit.USAGE
