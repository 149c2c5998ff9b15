"""Reads the coordinator's metrics that have the label `resource`."""

import msgspec

from coordinator.mic import service
from tests.support import mic_world
from tiercast.api import base, measurements, views


async def read(world: mic_world.World, served: service.Mic, name: str) -> dict[str, float]:
    """Return the value of a metric for each resource."""
    code, response = await world.ask(served, base.Verb.METRICS, views.Metrics())
    assert code == "", response
    families = msgspec.convert(response["families"], list[measurements.Family])
    (family,) = (one for one in families if one.name.endswith(name))
    return {dict(sample.labels)["resource"]: sample.value for sample in family.samples}
