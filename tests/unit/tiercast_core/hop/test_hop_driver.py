"""The driver of a state machine reports the outcome of every action that the state machine requests."""

import errno
import hashlib
import ssl
import threading

import anyio
import anyio.lowlevel
import pytest

from tests.simulation import disk
from tiercast.common import clock
from tiercast_core import names
from tiercast_core.hop import driver, ledger
from tiercast_core.propagation.protocol import events
from tiercast_core.trust import peers


class Machine:
    """A state machine that dials once and records its inputs."""

    def __init__(self) -> None:
        self.received: list[object] = []
        self.answered = anyio.Event()

    @property
    def deadline(self) -> float:
        return clock.SystemClock().monotonic() + 60.0

    def handle(self, event: object, _now: float) -> tuple[object, ...]:
        if isinstance(event, events.Tick):
            parent = events.Parent(names.ServerName("s1"), "127.0.0.1", 1)
            return (events.Dial(7, parent, 0.0),)
        self.received.append(event)
        self.answered.set()
        return ()

    def drained(self, _link: names.LinkId, _now: float) -> tuple[object, ...]:
        return ()


class Own:
    """An identity that has been damaged since it was loaded."""

    @property
    def server_context(self) -> ssl.SSLContext:
        raise ValueError("damaged")

    @property
    def client(self) -> ssl.SSLContext:
        raise ValueError("damaged")

    def peer(self, _transport: object) -> peers.PeerIdentity:
        raise ValueError("damaged")

    def counts(self, _peer: peers.PeerIdentity) -> bool:
        return True

    def watch(self, reported: object) -> None: ...

    def unwatch_ca_retirement(self, reported: object) -> None: ...


def test_a_dial_that_raises_an_unexpected_error_has_failed() -> None:
    async def dial() -> list[object]:
        machine = Machine()
        env = driver.DriverEnv(clock.SystemClock(), clock.SystemRandom(), Own())
        one = driver.Driver(machine, env, lambda _output: None)
        one.start()
        with anyio.fail_after(5.0):
            await machine.answered.wait()
        await one.close("the test ends")
        return machine.received

    (failed,) = anyio.run(dial)
    assert isinstance(failed, events.DialFailed)
    assert (failed.dial, failed.reason.partition(":")[0]) == (7, "ValueError (at tiercast_core.hop.dial")


BODY = b"0123456789" * 10


class FullDisk(disk.MemoryDisk):
    """A disk that rejects every write."""

    def __init__(self, number: int) -> None:
        super().__init__()
        self._number = number

    def write(self, name: str, data: bytes) -> None:
        raise OSError(self._number, "no space left")


def cli(machine: Machine, cache: ledger.ConfigCache | None = None) -> driver.Driver:
    return driver.Driver(
        machine,
        driver.DriverEnv(clock.SystemClock(), clock.SystemRandom(), Own()),
        lambda _output: None,
        cache,
    )


def test_a_body_is_validated_without_blocking_the_loop() -> None:
    async def validate() -> list[object]:
        machine, waits = Machine(), threading.Event()

        def check(_body: bytes) -> events.Refusal | None:
            assert waits.wait(10.0), "the loop stood still"
            return events.Refusal("invalid_document", "not here")

        one = cli(machine)
        one.act((events.Validate(names.Digest("d"), BODY, check),))
        for _ in range(3):
            await anyio.lowlevel.checkpoint()
        waits.set()  # reached only if the event loop keeps running
        with anyio.fail_after(10.0):
            await machine.answered.wait()
        await one.close("the test ends")
        return machine.received

    refusal = events.Refusal("invalid_document", "not here")
    assert anyio.run(validate) == [events.ValidationResult(names.Digest("d"), refusal)]


def test_a_check_that_raises_stops_the_tier() -> None:
    async def validation() -> Exception:
        def check(_body: bytes) -> events.Refusal | None:
            raise ValueError("broken")

        one = cli(Machine())
        one.act((events.Validate(names.Digest("d"), BODY, check),))
        with anyio.fail_after(10.0):
            problem = await one.failed
        await one.close("the test ends")
        return problem

    assert str(anyio.run(validation)) == "broken"


@pytest.mark.parametrize(
    ("number", "spare", "received", "failed"),
    [
        (errno.ENOSPC, True, [events.StoreResult(1, "no space left")], False),
        (errno.EDQUOT, True, [events.StoreResult(1, "no space left")], False),
        (errno.EMFILE, True, [events.StoreResult(1, "no space left", "no_descriptors")], False),
        (errno.ENOMEM, True, [events.StoreResult(1, "no space left", "no_memory")], False),
        (errno.EIO, True, [], True),
        (errno.ENOSPC, False, [], True),
    ],
)
def test_a_full_disk_is_tolerated_only_for_a_body_that_is_not_to_run_yet(
    number: int, spare: bool, received: list[object], failed: bool
) -> None:
    async def store() -> tuple[list[object], bool]:
        machine = Machine()
        one = cli(machine, ledger.ConfigCache(FullDisk(number)))
        body = (names.Digest(hashlib.sha256(BODY).hexdigest()), BODY)
        one.act((events.Store(1, {}, body, (), spare=spare),))
        reported = list(machine.received), one.failed.done()
        await one.close("the test ends")
        return reported

    assert anyio.run(store) == (received, failed)


def test_no_output_is_carried_out_after_a_nested_output_has_failed() -> None:
    """For example, an ack must not follow a failed write of the data that it confirms."""

    async def act() -> tuple[list[object], bool]:
        performed: list[object] = []

        def perform(output: object) -> None:
            performed.append(output)
            one.act((events.Store(1, {}, None, ()),))

        env = driver.DriverEnv(clock.SystemClock(), clock.SystemRandom(), Own())
        one = driver.Driver(Machine(), env, perform, ledger.ConfigCache(FullDisk(errno.EIO)))
        one.act(("first", "second"))
        reported = performed, one.failed.done()
        await one.close("the test ends")
        return reported

    assert anyio.run(act) == (["first"], True)
