"""Runs the core roles of a server in the test's process, over real connections on loopback."""

import contextlib
import pathlib
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

import anyio
import anyio.abc
import anyio.to_thread
import msgspec
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from coordinator.runtime.roles import ws
from tests.support import builders
from tiercast.api import base
from tiercast.common import clock, settings
from tiercast_cli.local.coordinator import bootstrap
from tiercast_core import names, role
from tiercast_core.document import model
from tiercast_core.hop import credentials, driver
from tiercast_core.host import disk
from tiercast_core.propagation import mirror
from tiercast_core.propagation.child import object_verifier, subscriber
from tiercast_core.propagation.protocol import events, messages
from tiercast_core.propagation.transfer import encoding
from tiercast_core.trust import authority, certificates, signing

C1, N1 = "127.0.21.1", "127.0.21.2"
CLOCK, RANDOM = clock.SystemClock(), clock.SystemRandom()
Verb = base.Verb


def two_sites() -> model.Document:
    return builders.modify(
        lambda plain: (
            plain["servers"].update(c1={"interfaces": {"lan": C1}}, n1={"interfaces": {"lan": N1}}),
            plain["roles"].pop("web1"),
            plain["structure"]["north"].update(n1=["icn1"]),
        )
    )


class Leaf:
    """A ServerShell that takes whatever comes and says at once that it is ready."""

    def __init__(self, directory: pathlib.Path, address: str) -> None:
        root = disk.DirectoryDisk(directory)
        identity = authority.Identity.load(root)
        trust, admission = root.read(authority.TRUST_FILE), root.read(authority.ADMISSION_FILE)
        assert trust is not None
        keyring = signing.Keyring.from_trusted_bundle(trust, identity.cluster)
        content = mirror.Content(mirror.SignedTrust(trust, keyring.body))
        if admission is not None:
            content = content.with_object(mirror.verify(admission, keyring))
        self._seq = 0
        me = subscriber.Me(identity.cluster, messages.ChildKind.SHELL, "", identity.server_id)
        taking = object_verifier.Verifier(content, encoding.BodyCache(), identity.cluster, lambda _body: None)
        self.machine = subscriber.Subscriber(me, taking, boot=1)
        own = credentials.Credentials(identity, CLOCK)
        self.driver = driver.Driver(_Quiet(self.machine), driver.DriverEnv(CLOCK, RANDOM, own, address), self._perform)
        self.view = role.View(names.NO_VERSION, names.Digest(""), b"")

    def follow(self, server: str, address: str, port: int) -> None:
        parent = events.Parent(names.ServerName(server), address, port)
        self.driver.act(self.machine.set_parents((parent,), CLOCK.monotonic()))

    def _perform(self, output: object) -> None:
        match output:
            case events.Accepted(version, digest, body):
                self.view = role.View(version, digest, body)
                self.tell(messages.Level.READY)
            case subscriber.ResendRequired():
                self.tell(messages.Level.READY)
            case _:
                pass

    def tell(self, level: messages.Level) -> None:
        self._seq += 1
        epoch = names.Epoch(1, self._seq)
        ack = messages.AckState(self.view.version, self.view.digest, level, messages.Outcome.OK, epoch)
        self.driver.act(self.machine.send_ack(ack))


class _Quiet:
    def __init__(self, machine: subscriber.Subscriber) -> None:
        self._machine = machine

    @property
    def deadline(self) -> float:
        return self._machine.deadline

    def handle(self, event: events.Input, now: float) -> tuple[object, ...]:
        return self._machine.handle(event, now)

    def drained(self, link: names.LinkId, now: float) -> tuple[object, ...]:
        return ()


class SingleServer:
    """One server's directory and the roles in it; the host of a node reduced to its contract."""

    def __init__(self, directory: pathlib.Path, server: str, address: str, tasks: anyio.abc.TaskGroup) -> None:
        self.directory = directory
        self.server = server
        self.address = address
        self.leaf: Leaf | None = None
        self._tasks = tasks

    def context(self, name: str, scopes: list[anyio.CancelScope]) -> role.Context:
        state = self.directory / "state" / name
        state.mkdir(parents=True, exist_ok=True)

        def background(function: Callable[[], Awaitable[None]]) -> None:
            scope = anyio.CancelScope()
            scopes.append(scope)

            async def guarded() -> None:
                with scope:
                    await function()

            self._tasks.start_soon(guarded)

        nothing = role.View(names.NO_VERSION, names.Digest(""), b"")
        return role.Context(
            role=names.RoleName(name),
            server=names.ServerName(self.server),
            site=names.SiteName("central" if self.server == "c1" else "north"),
            address=self.address,
            node_directory=str(self.directory),
            state_directory=str(state),
            server_directory=str(self.directory),
            log_path="",
            socket="",
            clock=CLOCK,
            random=RANDOM,
            launcher=None,  # type: ignore[arg-type]  # core roles start no programs
            view=lambda: nothing if self.leaf is None else self.leaf.view,
            changed=lambda: None,
            background=background,
        )

    @contextlib.asynccontextmanager
    async def running(self, name: str, instance: Any, params: role.Params) -> AsyncIterator[Any]:
        scopes: list[anyio.CancelScope] = []
        await instance.start(params, self.context(name, scopes))
        try:
            yield instance
        finally:
            used = instance._link.driver if hasattr(instance, "_link") else instance._driver
            await instance.stop()
            failed = used.failed.done() and used.failed.result()
            for scope in scopes:
                scope.cancel()
        assert not failed


@contextlib.asynccontextmanager
async def first_server(tmp_path: pathlib.Path) -> AsyncIterator[tuple[SingleServer, str]]:
    """Made by `init`; with the administrator's token."""
    wanted = bootstrap.FirstServerOptions(
        name="c1", address=C1, site="central", master_domain="acme", fqdn="acme.example"
    )
    layout = settings.ServerDirectoryLayout(tmp_path / "c1")
    made = bootstrap.initialise(layout, wanted, bootstrap.basic_document(wanted), CLOCK, RANDOM)
    async with anyio.create_task_group() as tasks:
        single_server = SingleServer(layout.root, "c1", C1, tasks)
        yield single_server, made.token.text
        tasks.cancel_scope.cancel()


async def ask(web: ws.WsRole, token: str, verb: Verb, request: msgspec.Struct) -> Any:
    call = base.Call(token, "test", RANDOM.token(8), msgspec.json.encode(request))
    assert web._link is not None
    code, data = await web._link.ask(verb, msgspec.msgpack.encode(call))
    assert code == "", data
    return msgspec.json.decode(data)


async def enrolled(web: ws.WsRole, token: str, directory: pathlib.Path) -> None:
    """What `server enroll` and the first `server run` do."""
    key_pem = certificates.new_key()
    key = serialization.load_pem_private_key(key_pem, None)
    csr = x509.CertificateSigningRequestBuilder(x509.Name([])).sign(key, hashes.SHA256())  # type: ignore[arg-type]
    pem = csr.public_bytes(serialization.Encoding.PEM).decode()
    answer = msgspec.convert(await ask(web, token, Verb.ENROLL, base.Enroll("n1", pem)), base.Enrolled, strict=False)
    root = disk.DirectoryDisk(directory)
    authority.Identity(
        names.ServerId(answer.server_id),
        names.ClusterId(answer.cluster),
        key_pem,
        answer.certificate_pem.encode(),
        answer.ca_pem.encode(),
    ).save(root)
    root.write(authority.TRUST_FILE, answer.trust)
    root.write(authority.ADMISSION_FILE, answer.admission)
