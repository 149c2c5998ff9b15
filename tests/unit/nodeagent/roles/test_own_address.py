"""A program waits for its server's address if the machine has had that address before."""

import types

import pytest

from coordinator import role
from nodeagent.roles import process_params
from nodeagent.roles.programs import own_address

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
async def test_a_program_waits_only_for_an_address_that_it_uses_and_has_had(
    tmp_path, missing, word, had_it, waits
):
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
