"""A program waits for its server's address if the machine has had that address before."""

import types

import pytest

from nodeagent import testing
from nodeagent.roles import process_params, process_type
from nodeagent.roles.programs import own_address
from tiercast_core import role

pytestmark = pytest.mark.anyio


@pytest.fixture
def missing(monkeypatch):
    """Whether the address is missing at each check. The last value stays."""
    answers = [False]
    monkeypatch.setattr(own_address, "PAUSE_S", 0.001)
    monkeypatch.setattr(own_address, "_is_missing", lambda _: answers.pop(0) if answers[1:] else answers[0])
    return answers


def target(folder, word="{address}", start_timeout="5m"):
    params = process_params.ProcessParams(command=("shop", word), start_timeout=start_timeout)
    context = types.SimpleNamespace(address="192.0.2.7", node_directory=str(folder), role="shop")
    return types.SimpleNamespace(params=params, context=context)


@pytest.mark.parametrize(
    ("word", "had_it", "waits"), [("{address}", True, True), ("{address}", False, False), ("-v", True, False)]
)
async def test_a_program_waits_only_for_an_address_that_it_uses_and_has_had(tmp_path, missing, word, had_it, waits):
    if had_it:
        await own_address.wait(target(tmp_path))
    missing[:] = [True, True, True, False]
    await own_address.wait(target(tmp_path, word))
    assert (missing == [False]) == waits


async def test_an_address_that_does_not_come_back_is_reported(tmp_path, missing):
    await own_address.wait(target(tmp_path))
    missing[:] = [True]
    with pytest.raises(role.RoleRefusedError) as raised:
        await own_address.wait(target(tmp_path, start_timeout="10ms"))
    assert raised.value.code == "address_missing"


def test_the_loopback_address_is_not_missing():
    assert not own_address._is_missing("127.0.0.1")


@pytest.mark.parametrize("creator", ["pre_start", "command"])
def test_a_program_that_creates_its_own_address_starts_after_a_reboot(tmp_path, monkeypatch, creator):
    address, seen = tmp_path / "address", []
    monkeypatch.setattr(own_address, "_is_missing", lambda _: seen.append(address.exists()) or not seen[-1])
    monkeypatch.setattr(own_address, "SHARE_OF_TIMEOUT", 0.0)
    params = {
        "command": ["sh", "-c", f"touch {address}; exec sleep 999", "{address}"],
        "ready": {"exec": ["test", "-e", str(address)]},
    }
    params |= {"pre_start": ["touch", str(address)]} if creator == "pre_start" else {}
    address.touch()
    with testing.Node(process_type.TYPE, tmp_path) as node:
        node.start(params)
        node.stop()
        address.unlink()
        seen.clear()
        assert node.start(params).health is role.Health.HEALTHY
    assert set(seen) == {creator == "pre_start"}
