"""Three real members of etcd, killed and frozen at random under clients that never stop; the clients' history is
checked.
"""

import pathlib

import pytest

from tests.support import etcd_cluster, etcd_workload

pytestmark = [
    pytest.mark.integration,
    pytest.mark.etcd,
    pytest.mark.anyio,
    pytest.mark.real_timeouts("store"),
]


async def test_what_clients_see_of_a_disturbed_etcd_is_one_order(tmp_path: pathlib.Path, seed: int) -> None:
    with etcd_cluster.running(tmp_path / "c", 3) as cluster:
        counts, wrong = await etcd_workload.life(cluster, seed, rounds=3)
    assert not wrong
    assert len(counts.acknowledged) >= etcd_workload.ENOUGH
