"""Migrations in a chain whose branches wait for a window, are offline or have failed."""

import pytest

from tests.support import branches, builders, source_documents
from tests.support.branches import document

pytestmark = pytest.mark.anyio
NIGHT = "22:00-05:00"


async def at_noon(first=None):
    chain = await branches.Chain().open(first)
    await chain.at_utc(11, 0)
    return chain


def with_database(server):
    def change(plain):
        params = {"command": ["/bin/db"], "standby": ["/bin/db", "follow"], "synced": ["/bin/true"]}
        plain["roles"]["db"] = {"type": "process", "params": params}
        plain["structure"]["a"][server].append("db")

    return change


async def test_an_abort_whose_first_step_must_wait_lets_no_server_start_the_aborted_change(monkeypatch):
    monkeypatch.setitem(builders.CATALOGUE, "process", source_documents.CATALOGUE["process"])
    chain = await at_noon(document(change=with_database("a1")))
    await chain.change(document("v2", change=with_database("a2")), 10, window=NIGHT, steps=-1)
    assert chain.record.migration.done == 1
    assert (await chain.steer("abort"))[0] == ""
    await chain.run(20)
    assert (chain.record.migration.back, chain.waiting) == (True, "migration")
    assert chain.versions() == "v1 v1 v1 v1 v1 v1"
    for hour in (13, 21):
        await chain.at_utc(hour, 200)
        assert (chain.waiting, chain.versions()) == ("migration", "v1 v1 v1 v1 v1 v1")


async def test_an_abort_holds_the_servers_until_its_first_step_back(monkeypatch):
    monkeypatch.setitem(builders.CATALOGUE, "process", source_documents.CATALOGUE["process"])
    chain = await at_noon(document(change=with_database("a1")))
    await chain.change(document("v2", change=with_database("a2")), 10, window=NIGHT, steps=-1)
    await chain.steer("abort")
    await chain.fail_over()
    chain.ctx.settled = False
    await chain.at_utc(21, 100)
    assert chain.versions() == "v1 v1 v1 v1 v1 v1"


async def test_the_servers_between_which_a_role_moves_take_turns():
    def with_cache(server):
        def change(plain):
            plain["roles"]["cache"] = {"type": "process", "params": {"command": ["/bin/cache"]}}
            plain["structure"]["a"][server].append("cache")

        return change

    chain = await at_noon(document(change=with_cache("a1")))
    response = await chain.change(document("v2", change=with_cache("a2")), 10, window=NIGHT)
    assert {group["keep"] for group in response["forecast"]["restarts"]} == {1}
    await chain.at_utc(21, 0)
    assert (await chain.dark_sites(90), chain.versions()) == (set(), "v2 v2 v2 v2 v1 v1")


async def test_strand_accepts_a_server_that_only_an_older_document_lists():
    def without_d2(plain):
        del plain["structure"]["d"]["d2"], plain["servers"]["d2"], plain["roles"]["shopd2"]

    chain = await at_noon()
    chain.agents["d2"].line_is_up = False
    await chain.run(60, tick_s=20.0)
    await chain.change(document(change=without_d2), 10)
    goal = document(hosts={"a2": 22}, change=without_d2)
    await chain.change(goal, 20, steps=-1)
    assert chain.record.state == "running"
    await chain.change(goal, 20, steps=-1, strand=("d2",))
    assert chain.record.state == "done"


async def test_strand_accepts_a_connected_server_that_does_not_become_ready():
    chain = await at_noon()
    await chain.change(document(hosts={"a2": 22}), steps=-1, strand=("d2",))
    chain.agents["d2"].ready_at = chain.now + 3600
    await chain.run(30)
    assert chain.ctx.state.document.servers["a2"] == document(hosts={"a2": 22}).servers["a2"]
