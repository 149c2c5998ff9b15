"""What `store check` says of a store's content: nothing where MIC wrote it, and the place where somebody changed it."""

import anyio
import pytest

from coordinator.state import consistency_check, keys
from coordinator.store import port
from tests.support import builders, mic_world
from tiercast_core import names


async def _items(world: mic_world.World) -> tuple[port.KeyValue, ...]:
    served, _tree = await world.open()
    code, _answer = await world.apply(served, builders.document())
    assert code == ""
    return (await world.store.scan(b"")).items


def items() -> tuple[port.KeyValue, ...]:
    return anyio.run(_items, WORLD)


WORLD = mic_world.World()


def test_what_mic_wrote_has_no_findings_and_an_empty_store_has_none_either() -> None:
    found = consistency_check.inspect(items(), mic_world.CLUSTER)
    assert found.findings == ()
    assert found.version == names.Version(1, 2)
    assert found.bodies == 2
    assert consistency_check.inspect((), mic_world.CLUSTER).findings == ()


@pytest.mark.parametrize(
    ("prefix", "word"),
    [
        (keys.TARGET, "/config/target"),
        (keys.TRUST, "/config/trust"),
        (keys.RECORDS, "/config/records/"),
        (keys.ADMISSIONS, "/config/admission/"),
        (consistency_check.BODIES, "/config/bodies/"),
        (keys.ROLLOUTS, "/rollouts/"),
        (keys.TERM, "/private/term"),
    ],
)
def test_a_changed_value_is_named_by_its_key(prefix: bytes, word: str) -> None:
    modified = []
    once = True
    for item in items():
        if once and item.key.startswith(prefix):
            once = False
            value = item.value[: len(item.value) // 2] + b"\xc1" + item.value[len(item.value) // 2 + 1 :]
            modified.append(port.KeyValue(item.key, value[:-1], 1, 1, 1))
        else:
            modified.append(item)
    found = consistency_check.inspect(modified, mic_world.CLUSTER)
    assert any(word in finding for finding in found.findings), found.findings


def test_missing_and_misplaced_keys_are_reported() -> None:
    held = items()
    without = [item for item in held if not item.key.startswith(consistency_check.BODIES)]
    assert any("has no document" in one for one in consistency_check.inspect(without, mic_world.CLUSTER).findings)
    target = next(item for item in held if item.key == keys.TARGET)
    swapped = [
        port.KeyValue(item.key, target.value, 1, 1, 1) if item.key == keys.revision_record_key(1) else item
        for item in held
    ]
    assert any("must be stored under" in one for one in consistency_check.inspect(swapped, mic_world.CLUSTER).findings)
    assert consistency_check.inspect(held, names.ClusterId("other")).findings
