"""No key and no token stands where others could read it: command lines, environments, logs, files.

A real server, as `server init` makes it, with its MIC, DC and WS in real worker nodes, queried over HTTPS with a good
token and with bad ones.
"""

import base64
import functools
import http.client
import os
import pathlib
import socket
import subprocess
import sys
from collections.abc import Iterator

import msgspec
import pytest

from bench import https_trust
from coordinator.runtime.store import control_socket
from nodeagent.main import control_client
from tests.support import conditions, files_in_use
from tiercast.common import clock, settings
from tiercast.connection import contexts
from tiercast_cli.local.coordinator import bootstrap
from tiercast_core.host import disk
from tiercast_core.trust import authority, join_lines

ADDRESS = "127.0.89.1"
DEADLINE_S = 60.0
WRONG = "tca_00000000dead_" + "badbad" * 10 + "beef"


class Server:
    """One server's directory, its ServerShell, and everything about it that nobody else may know."""

    def __init__(self, root: pathlib.Path) -> None:
        self.layout = settings.ServerDirectoryLayout(root / "c1")
        first = bootstrap.FirstServerOptions(
            name="c1", address=ADDRESS, site="central", master_domain="acme", fqdn="acme.example"
        )
        self.made = bootstrap.initialise(
            self.layout, first, bootstrap.basic_document(first), clock.SystemClock(), clock.SystemRandom()
        )
        self.output = root / "servershell.log"
        self.context = root / "home" / "contexts.yaml"
        contexts.write_context(self.context, "c1", f"https://{ADDRESS}:8443", self.made.ca_pem, self.made.token.text)
        self.process: subprocess.Popen[bytes] | None = None
        self._keys: dict[str, list[bytes]] = {}

    def start(self) -> None:
        code = "from tiercast_cli.local.agent.commands import server; server()"
        words = [sys.executable, "-P", "-c", code, "run", "--dir", str(self.layout.root)]
        with self.output.open("wb") as output:
            self.process = subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=output, stderr=output)

    def stop(self) -> None:
        assert self.process is not None
        if self.process.poll() is None:
            try:
                control_client.request_with_code(self.layout, self.made.cluster, "stop")
                self.process.wait(DEADLINE_S)
            except Exception:
                self.process.kill()
                raise

    def ready(self) -> bool:
        code, answer = control_client.request_with_code(self.layout, self.made.cluster, "status")
        return not code and msgspec.json.decode(answer)["level"] == "ready"

    def pids(self) -> list[int]:
        """ServerShell and every process that runs below the directory."""
        assert self.process is not None
        root = os.fsencode(self.layout.root)
        found = [self.process.pid]
        for place in pathlib.Path("/proc").glob("[0-9]*"):
            try:
                if root in (place / "cmdline").read_bytes() and int(place.name) != os.getpid():
                    found.append(int(place.name))
            except OSError:
                continue
        return sorted(set(found))

    def remember(self, when: str) -> None:
        """The private keys as they are now."""
        root = disk.DirectoryDisk(self.layout.root)
        held, own = authority.Authority.load(root), authority.Identity.load(root)
        for name, pem in (("key of the server", own.key_pem), ("key of the CA", held.ca_key_pem)):
            lines = pem.decode().strip().splitlines()[1:-1]
            self._keys[f"{name} {when}"] = [lines[0].encode()[20:], base64.b64decode("".join(lines))[-60:]]
        seed = held.signing_private
        self._keys[f"signing key {when}"] = [
            seed,
            seed.hex().encode(),
            base64.b64encode(seed).rstrip(b"="),
            repr(seed).encode(),
        ]

    def change_all_keys(self) -> None:
        """Another CA, another signing key, another key of the server, and the old ones gone."""
        self.remember("before")
        path = self.layout.socket(control_socket.NAME)
        for verb in ("rotate-ca", "rotate-keys"):
            control_socket.send_request(path, control_socket.ControlRequest(verb))
        assert control_client.request_with_code(self.layout, self.made.cluster, "renew", b"new key") == (
            "",
            b"",
        )
        until(lambda: self._rotated(path), "another key of the server, and nothing under way")
        self.remember("after")
        assert len({tuple(spellings) for spellings in self._keys.values()}) == len(self._keys)

    def _rotated(self, path: str) -> bool:
        answer = control_socket.send_request(path, control_socket.ControlRequest("rotation"))
        assert answer is not None
        assert answer.rotation is not None
        renewed = (self.layout.root / authority.CURRENT_FILE).exists()
        return renewed and (answer.rotation.roots, answer.rotation.keys) == (1, 1)

    def secrets(self) -> dict[str, list[bytes]]:
        """In every spelling that could slip out."""
        token = self.made.token.text
        found = {
            "token": [token.encode(), token.rpartition("_")[2].encode()],
            "a wrong token": [WRONG.encode()],
        }
        return found | self._keys


until = functools.partial(conditions.until, ignoring=(Exception,))
"""Any error means that the system is not ready yet."""


def request_status(server: Server, token: str) -> int:
    """Status of one request over HTTPS, the CA pinned."""
    connection = http.client.HTTPSConnection(
        ADDRESS, 8443, context=https_trust.pinned_client_context(server.made.ca_pem), timeout=DEADLINE_S
    )
    try:
        connection.request("GET", "/api/admin/v1/whoami", headers={"Authorization": f"Bearer {token}", "X-Bad": token})
        return connection.getresponse().status
    finally:
        connection.close()


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    made = Server(tmp_path_factory.mktemp("leaks"))
    made.start()
    try:
        until(made.ready, "ready")
        until(lambda: request_status(made, made.made.token.text) == 200, "an answer over HTTPS")
        assert request_status(made, WRONG) == 401
        assert request_status(made, "") == 401
        made.change_all_keys()  # which ends the links of the old ones
        until(lambda: request_status(made, made.made.token.text) == 200, "an answer over a new link")
        yield made
    finally:
        made.stop()


def holding(server: Server, data: bytes) -> list[str]:
    """Which secrets stand in it."""
    return [name for name, spellings in server.secrets().items() if any(one in data for one in spellings)]


def test_no_command_line_and_no_environment_holds_a_secret(server: Server) -> None:
    pids = server.pids()
    assert len(pids) >= 3, "ServerShell, the node of MIC, the node of DC and WS"
    for pid in pids:
        for name in ("cmdline", "environ"):
            assert holding(server, files_in_use.of_process(pid, name)) == []


def test_nodes_get_an_environment_of_their_own(server: Server) -> None:
    assert server.process is not None
    for pid in server.pids():
        if pid != server.process.pid:
            environment = files_in_use.of_process(pid, "environ")
            names = {one.partition(b"=")[0] for one in environment.split(b"\0")}
            assert names - {b"", b"LC_CTYPE", b"TIERCAST_QUICK_READINESS"} <= {
                b"PATH",
                b"LANG",
                b"TIERCAST_NODE_DIRECTORY",
            }


def test_no_log_holds_a_secret(server: Server) -> None:
    logs = dict(files_in_use.contents(server.layout.logs))
    assert logs
    for path, data in {**logs, server.output: server.output.read_bytes()}.items():
        assert holding(server, data) == [], path
        assert b"BEGIN" not in data
        assert b"tca_" not in data


def test_keys_stand_in_the_identity_alone_and_the_token_nowhere(server: Server) -> None:
    for path, data in files_in_use.contents(server.layout.root):
        found = holding(server, data)
        if path.is_relative_to(server.layout.identity):
            assert "token" not in found
            assert "a wrong token" not in found
        else:
            assert found == [], path


def test_nothing_below_the_directory_is_for_anybody_else(server: Server) -> None:
    assert files_in_use.open_to_others(server.layout.root) == []
    assert server.context.lstat().st_mode & 0o077 == 0


def joining(server: Server, line: str, at: str, directory: pathlib.Path, *more: str) -> subprocess.Popen[bytes]:
    """The real command, with the command line written as a user would type it."""
    command = pathlib.Path(sys.executable).with_name("tiercast")
    words = [str(command), "server", "join", line, "--at", at, "--dir", str(directory), *more]
    return subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)


def line_made(server: Server) -> str:
    headers = {"Authorization": f"Bearer {server.made.token.text}", "Content-Type": "application/json"}
    connection = http.client.HTTPSConnection(
        ADDRESS, 8443, context=https_trust.pinned_client_context(server.made.ca_pem), timeout=DEADLINE_S
    )
    try:
        connection.request("POST", "/api/admin/v1/tokens", body=b"{}", headers=headers)
        return str(msgspec.json.decode(connection.getresponse().read())["line"])
    finally:
        connection.close()


def test_a_join_line_is_hidden_while_it_is_used_and_leaves_no_trace(server: Server, tmp_path: pathlib.Path) -> None:
    line = line_made(server)
    secret = join_lines.parse(line).secret
    spellings = [secret.encode(), bytes.fromhex(secret), base64.b64encode(bytes.fromhex(secret)).rstrip(b"=")]
    with socket.create_server((ADDRESS, 0)) as silent:
        silent.settimeout(DEADLINE_S)
        waiting = joining(server, line, f"{ADDRESS}:{silent.getsockname()[1]}", tmp_path / "never", "--timeout", "1s")
        with silent.accept()[0]:  # it has begun to ask, and waits
            for name in ("cmdline", "environ"):
                seen = pathlib.Path(f"/proc/{waiting.pid}/{name}").read_bytes()
                assert not any(one in seen for one in spellings), name
    text = waiting.communicate(timeout=DEADLINE_S)[0]
    assert waiting.returncode == 8, text
    joined = joining(server, line, f"{ADDRESS}:7401", tmp_path / "n1")
    text += joined.communicate(timeout=DEADLINE_S)[0]
    assert joined.returncode == 0, text
    below = (server.layout.root, tmp_path)
    written = {str(path): data for root in below for path, data in files_in_use.contents(root)}
    for where, data in {**written, "output": text, "log": server.output.read_bytes()}.items():
        assert not any(one in data for one in spellings), where
    assert files_in_use.open_to_others(tmp_path / "n1") == []


def test_what_holds_secrets_does_not_show_them(server: Server) -> None:
    root = disk.DirectoryDisk(server.layout.root)
    for held in (
        authority.Identity.load(root),
        authority.Authority.load(root),
        server.made.token,
        server.made,
    ):
        for text in (repr(held), str(held), f"{held!r:.5000}"):
            assert holding(server, text.encode()) == [], type(held)
