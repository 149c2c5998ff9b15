"""Who may read which keys: logins of etcd clients, the grants at a site relay, and the keys under `/acks/`."""

import json

import anyio
import msgspec
import pytest

from coordinator.api.etcd import logins
from coordinator.keys import relay_grants
from tests.simulation.published_keys import SIGNER
from tests.support import people_world, source_documents
from tiercast import errors
from tiercast.api import base, kv, people
from tiercast.common import clock
from tiercast_core.document import core_params
from tiercast_core.document.changes import rendering, transition
from tiercast_core.hop.keys import journal, replica
from tiercast_core.propagation.keys import grants, messages, origin

TOKEN = f"tca_0123456789ab_{'5ec2e7' * 10}beef"
FLAGS = b"/kv/flags/"
GRANTS = (messages.Grant("flags", 100.0, (FLAGS,)), messages.Grant("all", 0.0, grants.EVERYTHING))


def relay(**params):
    return {"roles": {"ic1": {"params": {"etcd_port": 2479, **params}}}}


def warnings(old, new):
    live = [transition.DocumentInUse(None, source_documents.compiled(*old))]
    read = source_documents.check(*new)
    assert {finding.rule for finding in read.findings} <= {"S18"}  # the warning about keys that match no prefix
    plan = transition.plan(live, read.document, source_documents.CATALOGUE)
    return [warning.message for warning in plan.warnings if warning.rule == "keys"]


@pytest.mark.parametrize(
    ("headers", "token"),
    [
        ({}, ""),
        ({"token": "a", "authorization": "b"}, "a"),
        ({"token": "", "authorization": "b"}, "b"),
        ({"authorization": "bearer  b"}, "b"),
        ({"authorization": "Basic b"}, "Basic b"),
        ({"grpc-metadata-token": "a"}, "a"),
    ],
)
def test_a_login_is_read_from_every_header_that_etcd_reads(headers, token):
    assert logins.token(headers.get) == token


@pytest.mark.parametrize(
    ("scopes", "known", "wall", "certificate", "login", "readable"),
    [
        (False, GRANTS, 99, "flags", None, grants.EVERYTHING),
        (False, GRANTS, 99, "flags", "unlisted", grants.EVERYTHING),
        (False, None, 99, "flags", None, grants.EVERYTHING),
        (False, GRANTS, 100, "flags", None, None),
        (False, GRANTS, 99, "revoked", None, None),
        (False, GRANTS, 99, "all", "revoked", None),
        (False, None, 99, "unlisted", None, None),
        (True, GRANTS, 99, "flags", None, (FLAGS,)),
        (True, GRANTS, 99, "flags", "all", (FLAGS,)),
        (True, GRANTS, 99, "all", "flags", (FLAGS,)),
        (True, GRANTS, 99, "all", "unlisted", ()),
        (True, GRANTS, 99, "", None, grants.EVERYTHING),
        (True, None, 99, "flags", None, ()),
    ],
)
def test_a_relay_applies_the_grants(*, scopes, known, wall, certificate, login, readable):
    params = core_params.IcParams(etcd_tokens=("flags", "all", "revoked"), etcd_scopes=scopes)
    try:
        result = grants.readable_prefixes(params, known, wall, certificate=certificate, login=login)
    except errors.NotAllowedError:
        result = None
    assert result == readable


@pytest.mark.anyio
async def test_a_revocation_is_stored_although_no_key_has_changed(tmp_path):
    keys, signer = origin.Origin({"north": (FLAGS,)}, (), 1), origin.Signer(1, 1, SIGNER.sign)
    copy = replica.Replica(tmp_path, clock.SystemClock())
    for signer.grants in ({"north": GRANTS}, {"north": GRANTS[1:]}):
        keys.confirm(["north"])
        copy.offer(keys.snapshot("north", signer, 0.0))
        await copy.store()
    assert journal.Journal(tmp_path).load(0.0).head.grants == GRANTS[1:]


@pytest.mark.anyio
async def test_the_coordinator_grants_only_the_listed_tokens_that_are_valid():
    world = people_world.World()
    served, _tree = await world.begun()
    await world.add(served, "app")
    listed = [
        (await world.new_token(served, "app", **more)).split("_")[1]
        for more in ({"scopes": ("kv:/kv/flags/:r",)}, {"scopes": ("cfg:r",)}, {"ttl_s": 60.0}, {})
    ]
    await world.new_token(served, "app")
    expanded = served.ctx.state.expanded
    placed = msgspec.structs.replace(expanded.by_type["ic"][0], params={"etcd_port": 2479, "etcd_tokens": listed})
    served.ctx.state = msgspec.structs.replace(
        served.ctx.state, expanded=msgspec.structs.replace(expanded, by_type={"ic": (placed,)})
    )
    assert (await world.ask(served, base.Verb.TOKEN_REVOKE, people.RevokeToken(listed[3])))[0] == ""
    world.clock.now += 61
    source = relay_grants.Grants(served.ctx)
    assert await source.by_site() is None

    async def stop():
        scope.cancel()

    with anyio.CancelScope() as scope:
        await source.follow(stop)
    granted = {grant.token: grant.prefixes for grant in (await source.by_site())[placed.site]}
    assert granted == {listed[0]: (FLAGS,), listed[1]: ()}


@pytest.mark.parametrize(
    "change",
    [
        relay(etcd_tokens=["0123456789ab", TOKEN]),
        relay(etcd_tokens=[f"app:{TOKEN[:-1]}"]),
        relay(etcd_tokens=TOKEN),
        {**relay(etcd_tokens=["{var:app}"]), "variables": {"app": TOKEN}},
        {"roles": {"ic9": {"type": "ic", "enabled": False, "params": {"etcd_tokens": [TOKEN]}}}},
        {"site_templates": {"branch": {"roles": {"ic": {"params": {"etcd_tokens": [TOKEN]}}}}}},
    ],
)
@pytest.mark.parametrize("indent", [None, 1])
def test_a_whole_token_in_etcd_tokens_is_rejected_without_being_printed(change, indent):
    text = json.dumps(source_documents.data(change), indent=indent)
    result = source_documents.check_text(text)
    assert not result.valid
    assert not any("5ec2e7" in rendering.render_finding(finding, text) for finding in result.findings)


@pytest.mark.parametrize(
    ("keys", "published", "count"),
    [
        ("flags/", ["flags/"], 0),
        ("sites/", ["sites/{site}/"], 0),
        ("flags/", ["sites/{site}/"], 1),
        ("flags/", ["flags/new/"], 1),
        ("sites/{site}/shop/", ["flags/"], 1),
        ("/kv/flags/a", ["sites/{site}/"], 1),
    ],
)
def test_the_plan_warns_if_a_role_loses_published_keys(keys, published, count):
    role = source_documents.shop(keys=[keys])
    found = warnings(
        (role, {"keys": {"publish": ["flags/", "sites/{site}/"]}}), (role, {"keys": {"publish": published}})
    )
    assert ["b001-shop1" in message for message in found] == [True] * count


def test_a_relay_enforces_scopes_unless_its_document_opts_out():
    params = msgspec.convert({"etcd_port": 2479, "etcd_tokens": ["flags"]}, core_params.IcParams)
    assert grants.readable_prefixes(params, GRANTS, 99, certificate="flags", login=None) == (FLAGS,)


@pytest.mark.anyio
@pytest.mark.parametrize(
    ("account", "scopes"),
    [
        ({}, ()),
        ({}, ("cfg:r",)),
        ({"domain": people_world.BRANCH}, ()),
        ({"sites": people.SiteLimit(site="north")}, ()),
    ],
)
async def test_an_account_reads_the_acks_of_the_sites_in_its_status(account, scopes):
    world = people_world.World()
    served, _tree = await world.begun()
    await world.add(served, "board", **account)
    token = await world.new_token(served, "board", account.get("domain", ""), scopes=scopes)

    async def ask(verb, request):
        return await world.ask(served, verb, request, token=token)

    sites = {site["site"] for site in (await ask(base.Verb.STATUS, None))[1]["sites"]}
    page = (await ask(base.Verb.KV_GET, kv.Range(key="/acks/", prefix=True)))[1]
    assert {item["key"].split("/")[2] for item in page["items"]} == sites
    assert ("central" in sites) == (not account)
    first = (await ask(base.Verb.KV_GET, kv.Range(key="/acks/", prefix=True, limit=1)))[1]
    assert (first["items"], first["more"]) == (page["items"][:1], len(page["items"]) > 1)
    for verb, request in ((base.Verb.KV_GET, kv.Range), (base.Verb.KV_WATCH, kv.Watch)):
        assert (await ask(verb, request(key="/config/target")))[0] == "not_allowed"
        if account or scopes:
            assert (await ask(verb, request(key="app/a")))[0] == "not_allowed"


@pytest.mark.anyio
async def test_a_token_that_may_not_run_status_may_not_read_acks():
    world = people_world.World()
    served, _tree = await world.begun()
    await world.add(served, "app")
    token = await world.new_token(served, "app", scopes=("kv:/kv/:r",))
    code, _ = await world.ask(served, base.Verb.KV_GET, kv.Range(key="/acks/", prefix=True), token=token)
    assert code == "not_allowed"
