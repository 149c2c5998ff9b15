"""How the agents of a site agree on turns. The stories of the chain cover the real connections."""

import types

import anyio
import anyio.lowlevel
import msgspec
import pytest

from coordinator.releases.revisions import settings_warnings
from nodeagent.servershell.restarts import settings_turns
from tests.support import source_documents
from tiercast import errors
from tiercast.api import readers
from tiercast_core.document import expansion, model
from tiercast_core.propagation.keys import reader_table

pytestmark = pytest.mark.anyio
TILLS = """
keys: {publish: [till/]}
templates: {till: {type: process, params: {command: [till], settings: till/, ready: {tcp: 80}}}}
site_templates:
  branch:
    roles: {till1: {like: till}, till2: {like: till, params: {ready: {tcp: 81}}}, till3: {like: till}}
"""
READY = readers.Turn(running="old", wanted="new", ready_s=99.0)
ASKING = msgspec.structs.replace(READY, phase="asking", asking_s=9.0)


class Site:
    """Branch b001 has two tills on its server a, and one on b."""

    def __init__(self, monkeypatch):
        self.now, self.offline = 0.0, set()
        self.expanded = expansion.expand(compile_tills())
        self.agents = {name: self.start_agent(name) for name in ("b001-a", "b001-b")}
        monkeypatch.setattr(settings_turns.peer_replicas, "fetch_pieces", self.fetch)

    def start_agent(self, name):
        own = types.SimpleNamespace(name=name, site="b001", server_id=name)
        content = types.SimpleNamespace(admissions={})
        server = types.SimpleNamespace(admission=own, content=content, expanded=self.expanded, role_acks=[])
        clock, random = types.SimpleNamespace(monotonic=lambda: self.now), types.SimpleNamespace(uniform=max)
        return settings_turns.SiteTurns(server, types.SimpleNamespace(clock=clock, random=random))

    async def fetch(self, _env, address, _request, _limit_bytes):
        name = next(one for one in self.agents if address in self.expanded.document.servers[one].interfaces.values())
        state = None if name in self.offline else msgspec.msgpack.encode(self.agents[name]._own_state())
        await anyio.lowlevel.checkpoint()
        return state

    async def report(self, number, turn):
        ack = readers.Ack(prefix="/kv/till/", id=f"b001-till{number}", role=f"b001-till{number}", turn=turn)
        return (await self.agents["b001-b" if number == 3 else "b001-a"].answer(ack)).turn

    async def report_all(self):
        for number in (1, 2, 3):
            await self.report(number, READY)


def compile_tills(*changes, compile_=source_documents.compiled):
    structure = "site_templates: {branch: {structure: {a: [ic, shop1, till1, till2], b: [pg, shop2, till3]}}}"
    return compile_(TILLS, structure, *changes)


@pytest.fixture
def site(monkeypatch):
    return Site(monkeypatch)


@pytest.mark.parametrize("numbers", [(1, 2), (1, 3), (1, 2, 3)])
async def test_of_replicas_that_ask_together_only_one_gets_the_turn(site, numbers):
    granted = []

    async def ask(number):
        granted.append((await site.report(number, ASKING)).is_granted)

    await site.report_all()
    async with anyio.create_task_group() as tasks:
        for number in numbers:
            tasks.start_soon(ask, number)
    if not any(granted):  # all have withdrawn, and ask again at different times
        for number in numbers:
            await ask(number)
    assert sum(granted) == 1


async def test_a_restarted_agent_makes_its_peers_wait_until_its_roles_have_reported(site):
    await site.report_all()
    site.agents["b001-b"] = site.start_agent("b001-b")
    assert (await site.report(1, ASKING)).reason == "its turn comes after a response from b001-b"
    await site.report(3, READY)
    assert (await site.report(1, ASKING)).is_granted


@pytest.mark.parametrize(("holds_turn", "wait_s"), [(False, 60), (True, 600)])
async def test_a_silent_server_is_ignored_with_a_warning_but_later_if_it_held_a_turn(site, holds_turn, wait_s):
    await site.report_all()
    if holds_turn:
        await site.report(3, ASKING)
        await site.report(1, ASKING)
    site.offline.add("b001-b")
    for site.now in range(0, 700, 30):
        await site.report(2, READY)
        if (decision := await site.report(1, ASKING)).is_granted:
            break
    assert (site.now, "b001-b are ignored" in decision.reason) == (wait_s, True)


async def test_a_server_of_another_site_learns_nothing(site, monkeypatch):
    monkeypatch.setattr(settings_turns.streams, "authorize", lambda *_: types.SimpleNamespace(site="b002"))
    with pytest.raises(errors.NotAllowedError):
        await site.agents["b001-a"].serve_peer(types.SimpleNamespace(peer=None), b"")


async def test_a_worker_process_that_takes_no_turns_delays_nobody(site):
    for number in (2, 3):
        await site.report(number, None)
    assert (await site.report(1, ASKING)).is_granted


async def test_the_first_replica_is_the_canary_while_the_coordinator_asks_about_a_staged_change(site):
    async def ask(ready_s):
        await site.report(2, READY)
        await site.report(3, readers.Turn(running="new", wanted="new", ready_s=ready_s, is_trying=True))
        return await site.report(1, ASKING)

    site.agents["b001-a"].on_query(reader_table.Query("/kv/till/", 1, canary_s=60))
    assert "60s of readiness" in (await ask(59.0)).reason
    assert (await ask(60.0)).is_granted
    site.now += settings_turns.STAGED_S
    assert (await ask(10.0)).is_granted


KIOSK = (
    f"sites: {{b001: {{network: private, roles: {{till4: {{like: till}}}}, servers: {{c: {model.AUTO}}}}}}}",
    "sites: {b001: {structure: {c: [till4]}}}",
)


def test_a_server_needs_a_fixed_address_if_the_document_asks_for_turns():
    turns = "templates: {till: {params: {settings_turns: true}}}"
    finding = compile_tills(*KIOSK, turns, compile_=source_documents.only_finding)
    assert (finding.rule, "take turns with b001-till4" in finding.message) == ("S14", True)


async def test_by_default_a_replica_without_a_fixed_address_is_ignored_with_warnings(site):
    before, site.expanded = site.expanded, expansion.expand(compile_tills(*KIOSK))
    site.agents = {name: site.start_agent(name) for name in site.agents}
    await site.report_all()
    decision = await site.report(1, ASKING)
    assert (decision.is_granted, "b001-c are ignored" in decision.reason) == (True, True)
    (warning,) = settings_warnings._describe_replicas(site.expanded, before)
    assert "can restart together" in warning
    assert not list(settings_warnings._describe_replicas(site.expanded, site.expanded))
