"""The overview, the metrics and the problems say which version of each application runs at which site."""

import functools

import msgspec
import pytest

from coordinator.releases.rollout.planning import withdrawn_changes
from tests.support import mic_world, simulated_chain
from tiercast.api import applications, base, stages, views
from tiercast_core import names

pytestmark = pytest.mark.anyio
document = functools.partial(simulated_chain.with_applications, 3)


async def sites_of(chain, name):
    (found,) = (await chain.call(base.Verb.APPLICATIONS, applications.Overview(application=name)))["applications"]
    return {one["site"]: (one["state"], *one["revisions"], one["waits_for"]) for one in found["sites"]}


async def test_a_canary_keeps_its_version_while_another_application_is_released(anyio_backend):
    async with simulated_chain.running(3, document()) as chain:
        first = chain.mic.ctx.state.version.revision
        applied = await chain.apply(
            document("2"), application="shop", stages=("site:b001", "rest"), keep=0, stage_s=3600
        )
        shop = applied["version"][1]
        chain.report()
        await mic_world.until(lambda: any(one.early for one in chain.mic.ctx.state.content.target.content.applications))
        chain.report()
        canary = {
            "b001": ("current", shop, ""),
            "b002": ("waiting", first, "stage"),
            "b003": ("waiting", first, "stage"),
        }
        assert await sites_of(chain, "shop") == canary

        chain.disconnect("b003")
        signs = (await chain.apply(document(banner="sale"), application="signs"))["version"][1]
        chain.report()
        assert await sites_of(chain, "shop") == canary
        assert await sites_of(chain, "signs") == {
            "b001": ("current", signs, ""), "b002": ("current", signs, ""), "b003": ("waiting", first, "connection"),
        }  # fmt: skip
        families = (await chain.call(base.Verb.METRICS, views.Metrics()))["families"]
        (counts,) = (one["samples"] for one in families if one["name"] == "tiercast_application_sites")
        assert {"value": 2, "labels": {"application": "shop", "state": "waiting"}} in counts

        chain.crashing["b001-a"] = "shop-b001-a"
        chain.report()
        await mic_world.until(lambda: any(one.is_halted for one in chain.mic.ctx.state.rollouts_in_progress))
        assert (await sites_of(chain, "shop"))["b001"][0] == "failed"
        assert (await sites_of(chain, "signs"))["b001"][0] == "current"
        problems = (await chain.call(base.Verb.STATUS, base.Status()))["problems"]
        assert {one["kind"]: one["applications"] for one in problems if one["applications"]} == {
            "role": ["shop"],
            "rollout": ["shop"],
        }
        of_signs = (await chain.call(base.Verb.STATUS, base.Status(application="signs")))["problems"]
        assert [one["kind"] for one in of_signs if one["severity"] != "info"] == ["site_offline"]

        await chain.call(base.Verb.STEER, stages.Steer(action="abort", application="shop", any_kind=True))
        chain.crashing.clear()
        chain.report()
        assert {one[0] for one in (await sites_of(chain, "shop")).values()} == {"current"}


async def test_a_site_is_described_by_its_last_report_and_not_by_the_active_document(anyio_backend):
    async with simulated_chain.running(3, document(pins={"b002": "0"})) as chain:
        chain.disconnect("b002")
        await chain.apply(document("2", pins={"b001": "1"}), application="shop")
        chain.report()
        ack = chain.mic.ctx.convergence.facts[chain.ids["b003-a"]].ack
        lost = msgspec.structs.replace(ack, version=names.Version(1, 1_000), epoch=names.Epoch(10, 1))
        chain.tree.say(chain.ids["b003-a"], lost)
        (shop,) = (await chain.call(base.Verb.APPLICATIONS, applications.Overview(application="shop")))["applications"]
        assert [(one["pins"], one["online"], one["is_uncertain"]) for one in shop["sites"]] == [
            ({"version": "1"}, True, False),
            ({"version": "0"}, False, False),
            ({}, True, True),
        ]


async def test_a_document_without_the_key_has_no_applications(anyio_backend):
    async with simulated_chain.running(1) as chain:
        assert await chain.call(base.Verb.APPLICATIONS, applications.Overview()) == {"applications": []}


async def test_an_offline_site_waits_only_for_the_changes_that_alter_its_roles(anyio_backend):
    async def change(version, **pins):
        applied = await chain.apply(document(version, pins=pins), application="shop", at_once=True)
        chain.report()
        (shop,) = (await chain.call(base.Verb.APPLICATIONS, applications.Overview(application="shop")))["applications"]
        site = shop["sites"][1]
        assert {one["revision"] for one in shop["versions"]} >= {*site["missed_revisions"]}
        awaited = [one["revision"] for one in shop["releases"] if "b002" in one["sites"]["waiting"]]
        return applied["version"][1], (site["state"], site["waits_for"], awaited + site["missed_revisions"])

    async with simulated_chain.running(3, document()) as chain:
        chain.disconnect("b002")
        assert (await change("1", b003="0"))[1] == ("current", "", [])
        release, shown = await change("2", b003="0")
        assert shown == ("waiting", "connection", [release])
        assert (await change("2", b003="9"))[1] == shown
        assert (await change("2", b002="1", b003="9"))[1] == ("current", "", [])


async def test_only_the_servers_that_run_an_earlier_revision_are_compared_and_only_once(anyio_backend, monkeypatch):
    compared, own_nodes = [], withdrawn_changes.own_nodes

    def recording(ctx, expanded, server):
        compared.append(server)
        return own_nodes(ctx, expanded, server)

    async with simulated_chain.running(3, document()) as chain:
        chain.disconnect("b002")
        await chain.apply(document("2"), application="shop", at_once=True)
        chain.report()
        monkeypatch.setattr(withdrawn_changes, "own_nodes", recording)
        sites = await sites_of(chain, "shop")
        assert [site for site, (state, *_) in sites.items() if state == "waiting"] == ["b002"]
        assert set(compared) == set(chain.mic.ctx.state.document.structure["b002"])
        compared.clear()
        assert (await sites_of(chain, "shop"), compared) == (sites, [])
