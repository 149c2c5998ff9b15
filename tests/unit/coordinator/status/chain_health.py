"""A simulated chain in which a release waits for the night, and what its status and metrics say."""

import msgspec

from tests.support import branches
from tiercast.api import base, views

NIGHT = "22:00-05:00"


def planned_branches(count):
    """Return a change that adds branches whose servers never join."""

    def change(plain):
        for number in range(count):
            site = f"p{number:02}"
            plain["sites"][site] = plain["sites"]["b"]
            plain["servers"][f"{site}-a"] = {"interfaces": {"lan": f"10.100.{number}.11"}}
            plain["roles"][f"{site}-ic"] = {**plain["roles"]["icb"], "order": 100 + number}
            plain["structure"][site] = {f"{site}-a": [f"{site}-ic"]}

    return change


async def waiting_chain(planned=1, change=lambda _plain: None):
    """Return three running branches, at which a release waits for the night, and some that are not installed."""

    def both(plain):
        planned_branches(planned)(plain)
        change(plain)

    chain = await branches.Chain().open(branches.document(change=both))
    await chain.at_utc(11, 0)
    await chain.change(branches.document("v2", change=both), 10, window=NIGHT)
    return chain


async def status_of(chain, **request):
    return msgspec.convert((await chain.ask(base.Verb.STATUS, base.Status(**request)))[1], base.StatusView)


async def metric(chain, name):
    families = (await chain.ask(base.Verb.METRICS, views.Metrics()))[1]["families"]
    (family,) = (one for one in families if one["name"] == f"tiercast_{name}")
    return {tuple(one.get("labels", {}).values()): one["value"] for one in family["samples"]}
