"""A server undoes the values that its site has on trial, and only those."""

import msgspec
import pytest

from tests.simulation.published_keys import SIGNER
from tiercast.common import clock
from tiercast_core.hop.keys import replica, trial_file
from tiercast_core.host import procfs
from tiercast_core.propagation.keys import hash_tree, messages, origin, trials

pytestmark = pytest.mark.anyio
FOLDER = b"/kv/till/"
EARLIER = {"tax": "19", "banner": "Welcome"}


class Server:
    def __init__(self, directory, monkeypatch):
        self.directory, self._monkeypatch = directory, monkeypatch
        self._entries, self._revision, self._signer = {}, 0, origin.Signer(1, 1, SIGNER.sign)

    async def start(self, boot="first"):
        self._monkeypatch.setattr(procfs, "boot_id", lambda: boot)
        self.copy = replica.Replica(self.directory, clock.SystemClock(), tries_settings=True)
        await self.copy.load()

    async def publish(self, *, trial=None, **values):
        """`trial` begins or ends a trial. The value None deletes its key."""
        self._revision += bool(values)
        for name, value in values.items():
            key = FOLDER + name.encode()
            self._entries[key] = value and hash_tree.Entry(key, value.encode(), 1, self._revision, 1)
        if trial is not None:
            self._signer.trials = {"north": (messages.Trial(FOLDER, self._revision),) * trial}
        source = origin.Origin({"north": (b"/kv/",)}, filter(None, self._entries.values()), self._revision)
        self.copy.offer(source.snapshot("north", self._signer, self.copy.clock.monotonic()))
        await self.copy.store()

    async def enter(self, phase):
        self._signer.trials = {"north": (msgspec.structs.replace(self._signer.trials["north"][0], phase=phase),)}
        await self.publish()

    @property
    def values(self):
        entries = self.copy.entries(self.copy.index_range(FOLDER, FOLDER + b"\xff"))
        return {one.key.removeprefix(FOLDER).decode(): one.value.decode() for one in entries}


@pytest.fixture
async def server(tmp_path, monkeypatch):
    """A change that alters, deletes and adds a key is on trial."""
    made = Server(tmp_path, monkeypatch)
    await made.start()
    await made.publish(**EARLIER)
    await made.publish(trial=True, tax="7", banner=None, port="usb0")
    return made


async def test_a_rescue_wakes_the_readers_and_outlasts_confirmations_and_restarts(server):
    changed = server.copy.change_event
    await server.copy.rescue(trials.CUT_OFF)
    assert (server.values, changed.is_set()) == (EARLIER, True)
    await server.publish()
    assert server.values == EARLIER
    await server.start()
    assert (server.values, server.copy.verified.get(FOLDER + b"tax").value) == (EARLIER, b"7")


async def test_a_boot_after_a_crash_shows_the_earlier_values_from_the_start(server):
    await server.start("second")
    assert (server.values, [one.rescue for one in server.copy.trials]) == (EARLIER, [trials.CRASHED])


async def test_a_restart_of_the_agent_and_a_clean_reboot_resume_the_trial_but_a_later_crash_does_not(server):
    await server.start()
    await server.copy.note_orderly_stop()
    await server.start("second")
    assert server.values == {"tax": "7", "port": "usb0"}
    await server.start("third")
    assert server.values == EARLIER


async def test_values_that_have_passed_outlast_a_crash(server):
    await server.publish(trial=False)
    await server.start("second")
    assert (server.values, (server.directory / trial_file.FILE).exists()) == ({"tax": "7", "port": "usb0"}, False)


async def test_a_rescued_server_takes_the_values_once_their_trial_has_ended(server):
    await server.copy.rescue(trials.CUT_OFF)
    changed = server.copy.change_event
    await server.publish(trial=False)
    assert (server.values, changed.is_set()) == ({"tax": "7", "port": "usb0"}, True)


async def test_a_watched_change_is_undone_only_while_the_coordinator_asks_for_that(server):
    await server.enter(messages.WATCHED)
    await server.copy.rescue(trials.CUT_OFF)
    await server.start("second")
    assert server.values == {"tax": "7", "port": "usb0"}
    await server.enter(messages.RETESTED)
    assert server.values == EARLIER
    await server.enter(messages.WATCHED)
    assert server.values == {"tax": "7", "port": "usb0"}


async def test_a_trial_after_a_watched_change_returns_to_that_change(server):
    await server.enter(messages.RETESTED)
    await server.publish(trial=True, tax="8")
    await server.copy.rescue(trials.CUT_OFF)
    assert server.values == {"tax": "7", "port": "usb0"}


async def test_a_rescue_keeps_later_writes(server):
    await server.publish(counter="1", tax="5")
    await server.copy.rescue(trials.CUT_OFF)
    assert server.values == EARLIER | {"counter": "1", "tax": "5"}


async def test_a_trial_that_replaces_another_returns_to_the_values_from_before_both(server):
    await server.copy.rescue(trials.CUT_OFF)
    await server.publish(trial=True, tax="8")
    assert server.values == {"tax": "8", "port": "usb0"}
    await server.copy.rescue(trials.CUT_OFF)
    assert server.values == EARLIER


async def test_a_server_without_earlier_values_keeps_those_on_trial(tmp_path, monkeypatch):
    new = Server(tmp_path, monkeypatch)
    await new.start()
    await new.publish(trial=True, tax="7")
    await new.start("second")
    assert (new.values, new.copy.trials) == ({"tax": "7"}, ())


async def test_no_reader_sees_a_value_whose_trial_cannot_be_recorded(server):
    await server.publish(trial=False, tax="19")
    (server.directory / trial_file.FILE).mkdir()
    with pytest.raises(IsADirectoryError):
        await server.publish(trial=True, tax="13")
    assert server.values["tax"] == "19"
