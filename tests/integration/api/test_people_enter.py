"""People at a real system: the first login, tokens, a lost password, and that no secret is written anywhere."""

import json
import pathlib
import subprocess
from collections.abc import Iterator

import pytest

from bench.demo import addresses
from tests.integration import two_site_cluster as clusters
from tests.support import files_in_use, identity_provider, loaded_commands

pytestmark = pytest.mark.integration

C1 = addresses.ServerAddress("c1", "central", "127.0.52.1")
WORDS, OTHER = "correct horse battery", "staple apple orchard"


class SingleServer:
    """One server of a system of its own."""

    def __init__(self, running: loaded_commands.World) -> None:
        self.world = running
        self.directory = running.directory("c1")
        words = ("--name", "c1", "--address", C1.address, "--site", "central", "--master-domain", "acme")
        assert running.run("server", "init", *words, "--dir", str(self.directory)).code == 0
        running.start("c1")
        clusters.until(lambda: running.run("status").code == 0, "the API answers")

    def typed(self, *words: str, stdin: str = "", **variables: str) -> subprocess.CompletedProcess[str]:
        ran = self.world.run(*words, given=stdin, **variables)
        return subprocess.CompletedProcess(words, ran.code, ran.out, ran.stderr)

    def token(self) -> str:
        held = json.loads(self.world.context_file.read_text())
        return str(held["contexts"][held["current"]].get("token", ""))

    def written(self) -> Iterator[tuple[pathlib.Path, bytes]]:
        for path, data in files_in_use.contents(self.world.root):
            if path != self.world.context_file:
                yield path, data


@pytest.fixture
def single_server() -> Iterator[SingleServer]:
    with loaded_commands.World({"c1": C1}) as running:
        yield SingleServer(running)


def with_mic_away(single_server: SingleServer) -> None:
    """Nobody is let back in, and the domain centre still knows the domains."""
    copies = single_server.directory / "state"
    clusters.until(lambda: list(copies.glob("*/roster.json")), "the domain centre has its copy")
    assert [one.stat().st_mode & 0o777 for one in copies.glob("*/roster.json")] == [0o600]
    single_server.world.run("server", "stop", "--dir", str(single_server.directory))
    single_server.world.shells.pop("c1").wait(60)
    words = ("server", "reset-admin", "--password-stdin", "--dir", str(single_server.directory))
    refused = single_server.typed(*words, stdin=f"{OTHER}\n")
    assert (refused.returncode, "no coordinator is running on this machine" in refused.stderr) == (8, True)
    local = single_server.world.run("domains", "list", "--local", "--dir", str(single_server.directory))
    assert (local.code, "acme (master)" in local.out) == (0, True), local
    assert "copy from" in local.stderr


def through_single_sign_on(single_server: SingleServer) -> list[str]:
    """Follows the guide to single sign-on, and returns the secrets that were involved."""
    with identity_provider.running() as provider:
        provider.add_user("bea", email="bea@example.com", groups=["platform"])
        client_id, secret = provider.register("http://127.0.0.1:8250/sso/callback")
        ca = single_server.world.root / "provider-ca.pem"
        ca.write_text(provider.ca_pem)
        assert single_server.typed("secret", "put", "sso/client", stdin=f"{secret}\n").returncode == 0
        words = ("--issuer", provider.issuer, "--client-id", client_id, "--secret-name", "sso/client")
        configured = single_server.typed("sso", "configure", *words, "--ca", str(ca))
        assert configured.returncode == 0, configured.stderr
        assert single_server.typed("sso", "map", "platform", "operator").returncode == 0
        with single_server.world.begin("login", "--sso", "--no-browser") as login:
            url = next(line.strip() for line in login.stderr if provider.issuer in line)
            redirect = provider.authorize(url, "bea")
            provider.http.get(redirect).raise_for_status()
            assert login.wait(60) == 0, login.stderr.read()
    assert "sso:bea@example.com, operator of acme" in single_server.world.run("whoami").out
    return [secret, identity_provider.parameters(redirect)["code"], single_server.token().rpartition("_")[2]]


@pytest.mark.filterwarnings(identity_provider.WARNINGS)
def test_the_first_login_tokens_a_lost_password_and_no_secret_anywhere(single_server: SingleServer) -> None:
    secret = single_server.token()
    assert "one-time secret" in single_server.world.run("whoami").stderr
    entered = single_server.typed("login", "ada", "--password-stdin", stdin=f"{WORDS}\n")
    assert entered.returncode == 0, entered.stderr
    assert single_server.token() not in {"", secret}
    assert "ada, administrator of acme" in single_server.world.run("whoami").out
    over = single_server.typed("whoami", TIERCAST_TOKEN=secret)
    assert (over.returncode, "unknown or was revoked" in over.stderr) == (9, True)

    made = single_server.typed("admin", "add", "ci", "--no-password", "--role", "operator")
    assert made.returncode == 0, made.stderr
    made = single_server.typed("admin", "token", "create", "ci", "--scope", "cfg:r", "--ttl", "1h")
    narrow = made.stdout.strip()
    assert single_server.typed("status", TIERCAST_TOKEN=narrow).returncode == 0
    refused = single_server.typed("admin", "list", TIERCAST_TOKEN=narrow)
    assert (refused.returncode, "requires the scope people:r" in refused.stderr) == (9, True)
    wrong = single_server.typed("login", "ada", "--password-stdin", stdin=f"{OTHER}\n")
    assert (wrong.returncode, "wrong name or password" in wrong.stderr) == (9, True)

    mine = single_server.token()
    words = (
        "server",
        "reset-admin",
        "--name",
        "ada",
        "--password-stdin",
        "--dir",
        str(single_server.directory),
    )
    reset = single_server.typed(*words, stdin=f"{OTHER}\n")
    assert reset.returncode == 0, reset.stderr
    assert "ada@acme is now an administrator with a new password" in reset.stdout
    assert single_server.typed("whoami", TIERCAST_TOKEN=mine).returncode == 9
    entered = single_server.typed("login", "ada", "--password-stdin", stdin=f"{OTHER}\n")
    assert entered.returncode == 0, entered.stderr

    audit = single_server.world.run("audit", "-o", "json")
    kept = json.loads(audit.out)["entries"]
    assert [(one["who"], one["verb"], one["outcome"]) for one in kept if one["who"]] == [
        ("ada", "people.login", "ok"),
        ("root", "server.reset-admin", "ok"),
        ("ci", "people.list", "not_allowed"),
        ("ada", "people.token-create", "ok"),
        ("ada", "people.add", "ok"),
        ("ada", "people.claim", "ok"),
    ]
    assert [one["detail"] for one in kept if not one["who"] and one["verb"] == "people.login"] == [
        "wrong name or password (for 'ada@acme')"
    ]
    of_single_sign_on = through_single_sign_on(single_server)
    assert single_server.world.run("logout").code == 0
    assert single_server.world.run("status").code == 9
    with_mic_away(single_server)
    secrets = [one.rpartition("_")[2].encode() for one in (secret, narrow, mine)]
    secrets += [one.encode() for one in of_single_sign_on]
    leaks = [
        str(path)
        for path, data in single_server.written()
        for one in (*secrets, WORDS.encode(), OTHER.encode())
        if one in data
    ]
    assert leaks == []
