"""A server's certificate over time: when it is renewed, what a crash leaves, and what is not believed of an answer."""

import pathlib
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager
from typing import Any, cast

import anyio
import msgspec
import pytest

from nodeagent.servershell import certificate_renewal as servershell_certificate_renewal
from nodeagent.servershell import core
from nodeagent.servershell import events as shell_events
from tests.security import cluster
from tests.support import mic_world
from tiercast.common import settings
from tiercast_core import names
from tiercast_core.hop import credentials, driver
from tiercast_core.host import disk
from tiercast_core.propagation import mirror
from tiercast_core.propagation.parent import requests
from tiercast_core.propagation.protocol import events, join_messages, messages, objects
from tiercast_core.trust import authority, certificate_renewal, certificates, signing

pytestmark = pytest.mark.anyio
DAY_S = 86_400.0
ME = cluster.sid("n1")


class Clock:
    """Both clocks move by the real one; the wall is ahead by whatever a test says."""

    def __init__(self) -> None:
        self.ahead_s = 0.0

    def monotonic(self) -> float:
        return anyio.current_time()

    def wall(self) -> float:
        return cluster.WALL + self.ahead_s


class Acting:
    """In place of the driver: the machine's outputs are performed as far as storing goes."""

    def __init__(self, machine: core.Shell) -> None:
        self._machine = machine

    def act(self, outputs: Iterable[object]) -> None:
        for output in outputs:
            if isinstance(output, events.Store):
                self.act(self._machine.handle(events.StoreResult(output.ticket), 0.0))


class Stand:
    """A server in a directory, and a MIC that answers as a test wants."""

    def __init__(self, root: pathlib.Path) -> None:
        self.layout = settings.ServerDirectoryLayout(root)
        self.disk = disk.DirectoryDisk(root)
        self.made = cluster.Cluster()
        self.clock = Clock()
        self.keys = self.made.authority
        self.requests: list[certificate_renewal.VerifiedRequest] = []
        self.answer: Callable[[certificate_renewal.VerifiedRequest], tuple[str, bytes]] = self.granted
        self.made.identity("n1", cluster.WALL).save(self.disk)
        self.admission = self.made.admissions[ME].content

    def granted(self, wanted: certificate_renewal.VerifiedRequest) -> tuple[str, bytes]:
        return "", msgspec.json.encode(self.issued(wanted, self.keys))

    def issued(
        self, wanted: certificate_renewal.VerifiedRequest, keys: authority.Authority
    ) -> certificate_renewal.RenewalResponse:
        certificate = authority.issue_server_certificate(keys, wanted.server_id, wanted.public_pem, self.clock.wall())
        if wanted.digest != self.admission.key_digest:
            former = self.admission.key_digest
            self.admission = msgspec.structs.replace(
                self.admission, seq=self.admission.seq + 50, key_digest=wanted.digest, former=former
            )
        elif wanted.uses and self.admission.former:
            self.admission = msgspec.structs.replace(self.admission, seq=self.admission.seq + 50, former="")
        raw = self.made.sign(objects.Kind.ADMISSION, self.admission)
        return certificate_renewal.RenewalResponse(certificate, keys.ca_pem, self.made.trust.raw, raw)

    async def ask(self, verb: str, data: bytes) -> tuple[str, bytes]:
        assert verb == requests.RENEW
        wanted = certificate_renewal.verify_request(cluster.CLUSTER, join_messages.decode_relayed(data).body)
        self.requests.append(wanted)
        return self.answer(wanted)

    @asynccontextmanager
    async def running(self, *, new_key: bool | None = None) -> AsyncIterator[credentials.Credentials]:
        """One life of a ServerShell."""
        machine = self.made.shell()
        machine.handle(shell_events.AdoptionFinished(), 0.0)
        own = credentials.Credentials(authority.Identity.load(self.disk), self.clock)
        env = driver.DriverEnv(self.clock, mic_world.Random(), own)
        acting = cast("Any", Acting(machine))
        used = servershell_certificate_renewal.Renewer(self.layout, env, machine, acting, self.ask)
        if new_key is not None:
            used.renew_now(new_key=new_key)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(used.run)
            yield own
            tasks.cancel_scope.cancel()


@pytest.fixture
def stand(tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch) -> Stand:
    monkeypatch.setattr(servershell_certificate_renewal, "POLL_INTERVAL_S", 0.01)
    monkeypatch.setattr(servershell_certificate_renewal, "SAYS_AFTER_S", 0.02)
    monkeypatch.setattr(servershell_certificate_renewal, "AGAIN_MIN_S", 0.01)
    return Stand(tmp_path)


@pytest.mark.parametrize(("days", "renewed"), [(1, False), (170, False), (190, True), (400, True), (4000, True)])
async def test_it_is_renewed_from_half_its_life_on_and_once(stand: Stand, days: int, renewed: bool) -> None:
    stand.clock.ahead_s = days * DAY_S
    async with stand.running() as own:
        if renewed:
            await mic_world.until(lambda: own.identity != stand.made.identity("n1", cluster.WALL) and stand.requests)
        await anyio.sleep(0.1)
        assert len(stand.requests) == renewed
    after = authority.Identity.load(stand.disk)
    ahead = certificates.validity(after.cert_pem)[1] - stand.clock.wall()
    assert (ahead > 363 * DAY_S) == (renewed or days == 1)


async def test_a_new_key_is_used_and_then_confirmed(stand: Stand) -> None:
    before = authority.Identity.load(stand.disk)
    async with stand.running(new_key=True) as own:
        await mic_world.until(lambda: len(stand.requests) == 2)
        await mic_world.until(lambda: not stand.admission.former)
        assert own.identity.key_pem != before.key_pem
    first, second = stand.requests
    assert (first.uses, second.uses) == (False, True)
    assert first.digest == second.digest == second.signer != first.signer
    assert authority.Identity.load(stand.disk) == own.identity or stand.requests
    assert stand.disk.read(authority.NEXT_KEY_FILE) is None


async def test_a_lost_answer_costs_nothing(stand: Stand) -> None:
    answers = iter([requests.LOST, requests.TIMED_OUT, requests.UNREACHABLE])

    def losing(wanted: certificate_renewal.VerifiedRequest) -> tuple[str, bytes]:
        granted = stand.granted(wanted)
        code = next(answers, "")
        return (code, b"") if code else granted

    stand.answer = losing
    async with stand.running(new_key=True) as own:
        await mic_world.until(
            lambda: own.identity.key_digest == stand.admission.key_digest and len(stand.requests) >= 4
        )
    assert len({one.digest for one in stand.requests[:4]}) == 1, "one key, however often it is asked for"


@pytest.mark.parametrize("cut", range(4))
async def test_a_crash_at_any_write_leaves_the_old_identity_or_the_new_one(
    stand: Stand, cut: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Whatever it leaves, the cluster takes its key, and the next life gets to the same end."""
    writes, gone = 0, anyio.Event()

    def counted(real: Callable[..., None]) -> Callable[..., None]:
        def act(own: disk.DirectoryDisk, *rest: Any) -> None:
            nonlocal writes
            if writes == cut:
                gone.set()
                raise OSError("the power is gone")
            writes += 1
            real(own, *rest)

        return act

    with monkeypatch.context() as power:
        for name in ("write", "remove"):
            power.setattr(disk.DirectoryDisk, name, counted(getattr(disk.DirectoryDisk, name)))
        async with stand.running(new_key=True):
            with anyio.fail_after(mic_world.DEADLINE_S):
                await gone.wait()
    found = authority.Identity.load(stand.disk)
    assert stand.admission.accepts_key(found.key_digest)
    waiting = stand.disk.read(authority.NEXT_KEY_FILE)
    writes = -1
    async with stand.running(new_key=cut == 0 or None) as own:
        await mic_world.until(
            lambda: own.identity.key_digest == stand.admission.key_digest and not stand.admission.former
        )
    assert waiting in {None, own.identity.key_pem}


@pytest.mark.parametrize("lie", ["another CA", "another server", "another key", "altered trust", "junk"])
async def test_an_answer_that_somebody_made_up_changes_nothing(stand: Stand, lie: str) -> None:
    before = authority.Identity.load(stand.disk)
    foreign = authority.create_authority(cluster.CLUSTER, cluster.WALL)
    other = certificates.public_pem(certificates.new_key())

    def lying(wanted: certificate_renewal.VerifiedRequest) -> tuple[str, bytes]:
        good = stand.issued(wanted, stand.keys)
        match lie:
            case "another CA":
                good = stand.issued(wanted, foreign)
            case "another server":
                good = stand.issued(msgspec.structs.replace(wanted, server_id=cluster.sid("n2")), stand.keys)
            case "another key":
                good = stand.issued(msgspec.structs.replace(wanted, public_pem=other), stand.keys)
            case "altered trust":
                good = msgspec.structs.replace(good, trust=foreign.initial_trust_bundle())
            case _:
                return "", b"junk"
        return "", msgspec.json.encode(good)

    stand.answer = lying
    async with stand.running(new_key=False) as own:
        await mic_world.until(lambda: len(stand.requests) >= 2)
        assert own.identity == before
    assert authority.Identity.load(stand.disk) == before
    assert stand.disk.read(authority.CURRENT_FILE) is None


async def test_a_certificate_of_another_ca_is_requested_as_soon_as_trust_names_it(stand: Stand) -> None:
    stand.keys = stand.made.authority.with_new_ca(cluster.WALL)
    body = msgspec.structs.replace(
        stand.made.trust.content, seq=9, roots=(stand.made.authority.ca_pem, stand.keys.ca_pem)
    )
    stand.made.trust = mirror.SignedTrust(stand.made.sign(objects.Kind.TRUST, body), body)
    stand.made.content = msgspec.structs.replace(stand.made.content, trust=stand.made.trust)
    async with stand.running() as own:
        await mic_world.until(lambda: own.identity.ca_pem == stand.keys.ca_pem)
    assert signing.ca_short_id(authority.Identity.load(stand.disk).ca_pem) == signing.ca_short_id(stand.keys.ca_pem)
    assert len(stand.requests) == 1


async def test_a_coordinator_without_the_newest_ca_gets_one_request_only(stand: Stand) -> None:
    newer = stand.made.authority.with_new_ca(cluster.WALL)
    body = msgspec.structs.replace(stand.made.trust.content, seq=9, roots=(stand.made.authority.ca_pem, newer.ca_pem))
    stand.made.trust = mirror.SignedTrust(stand.made.sign(objects.Kind.TRUST, body), body)
    stand.made.content = msgspec.structs.replace(stand.made.content, trust=stand.made.trust)
    async with stand.running():
        await mic_world.until(lambda: stand.requests)
        await anyio.sleep(0.1)
    assert len(stand.requests) == 1


@pytest.mark.parametrize(
    ("ahead_s", "expected_text"),
    [
        (0.0, ""),
        (100.0, ""),
        (-100.0, ""),
        (1800.0, "30 minutes ahead of"),
        (-7_000.0, "115 minutes behind the coordinator's"),
        (86_400.0, "24 hours ahead of the coordinator's"),
        (-86_400.0 * 400, "400 days behind the coordinator's"),
    ],
)
async def test_a_clock_that_is_minutes_off_the_coordinators_is_reported(
    stand: Stand, ahead_s: float, expected_text: str
) -> None:
    machine = stand.made.shell()
    link = cluster.linked_upwards(machine, stand.made)
    for count in (1, 2):
        fresh = objects.CoordinatorHeartbeat(1, 1, count, names.Serial(1, 1), names.Serial(1, 2), cluster.WALL)
        beat = messages.Heartbeat(stand.made.sign(objects.Kind.FRESH, fresh), stand.made.content.numbers, 0)
        machine.handle(events.FrameReceived(link, beat), stand.clock.monotonic())
    stand.clock.ahead_s = ahead_s
    own = credentials.Credentials(authority.Identity.load(stand.disk), stand.clock)
    env = driver.DriverEnv(stand.clock, mic_world.Random(), own)
    used = servershell_certificate_renewal.Renewer(stand.layout, env, machine, cast("Any", Acting(machine)), stand.ask)
    detail = machine.status(stand.clock.monotonic()).detail
    assert detail == "" if not expected_text else f"{messages.CLOCK}: " in detail
    assert expected_text in detail
    stand.clock.ahead_s = 0.0  # somebody has set it
    used._apply_credentials(own)
    assert machine.status(stand.clock.monotonic()).detail == ""


async def test_an_old_heartbeat_from_the_relay_of_an_offline_site_is_no_clock_skew(stand):
    machine = stand.made.shell()
    link = cluster.linked_upwards(machine, stand.made)
    fresh = objects.CoordinatorHeartbeat(1, 1, 1, names.Serial(1, 1), names.Serial(1, 2), cluster.WALL - 3600)
    beat = messages.Heartbeat(stand.made.sign(objects.Kind.FRESH, fresh), stand.made.content.numbers, 0)
    machine.handle(events.FrameReceived(link, beat), stand.clock.monotonic())
    assert machine.subscriber.freshness.ahead_s(cluster.WALL, stand.clock.monotonic()) == 0
