"""Kills, freezes, partitions, slows and breaks member processes while clients write and read through all of them.

For longer runs, use `make soak SOAK="store 3600"`.
"""

import pathlib

import pytest

from tests.support import store_faults

pytestmark = [pytest.mark.integration, pytest.mark.anyio]
TRIES = 5


def life(seed: int, members: int, *faults: str, network: bool = False, power: bool = False) -> store_faults.Life:
    return store_faults.Life(seed, members, 0.0, network, power, faults, pause_s=0.002)


async def lived(base: pathlib.Path, wanted: store_faults.Life) -> store_faults.Result:
    result = await store_faults.lived(base, wanted)
    print(result)
    return result


async def test_kills_freezes_and_disk_errors_preserve_linearizability_and_lose_nothing(
    tmp_path: pathlib.Path, seed: int
) -> None:
    faults = ("kill leader", "slow disk", "freeze leader", "failing disk", "clocks jump")
    result = await lived(tmp_path, life(seed, 3, *faults))
    assert result.sound
    assert result.operations > 300


@pytest.mark.root
@pytest.mark.system
async def test_five_members_lose_nothing_under_partitions_and_kills(tmp_path: pathlib.Path, seed: int) -> None:
    faults = ("part minority", "kill some")
    result = await lived(tmp_path, life(seed, 5, *faults, network=True))
    assert result.sound
    assert result.operations > 150


@pytest.mark.root
async def test_simultaneous_power_failure_of_all_members_loses_nothing(tmp_path: pathlib.Path, seed: int) -> None:
    result = await lived(tmp_path, life(seed, 3, "power cut", "power cut", power=True))
    assert result.sound
    assert result.acknowledged > 50


async def test_the_judges_find_a_store_that_reads_without_asking_a_majority(tmp_path: pathlib.Path, seed: int) -> None:
    found: list[str] = []
    for number in range(TRIES):  # on a busy machine, one run may have too few reads for any to be stale
        base = tmp_path / f"{number}"
        base.mkdir()
        result = await lived(base, life(seed + number, 3, "read carelessly"))
        assert result.lost == 0
        found += result.violations
        if found:
            break
    assert found


async def test_the_judges_find_next_members_that_begin_before_their_group_has_ended(
    tmp_path: pathlib.Path, seed: int
) -> None:
    lost = 0
    for number in range(TRIES):  # on a busy machine, there may be no write between the copy and the seal
        base = tmp_path / f"{number}"
        base.mkdir()
        lost += (await lived(base, life(seed + number, 1, "members change early"))).lost
        if lost:
            break
    assert lost
