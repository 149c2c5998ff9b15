"""The listing and the search of keys, and the summary of the store, which the web UI uses."""

import base64

import pytest

from coordinator.keys import browsing as kv_browsing
from coordinator.status import store_summary
from coordinator.store import port
from tests.support import mic_world
from tiercast.api import base, browsing, kv, people

pytestmark = pytest.mark.anyio
Verb = base.Verb


@pytest.fixture
async def call():
    world = mic_world.World()
    async with world.running() as (mic, _tree):

        async def request(verb, body, **options):
            code, response = await world.ask(mic, verb, body, **options)
            return code or response

        yield request


async def test_a_listing_has_sizes_and_remaining_times_and_short_text_only_on_request(call):
    await call(Verb.KV_PUT, kv.Put(key="a/long", value="x" * (browsing.SHORT_VALUE_BYTES + 1)))
    await call(Verb.KV_PUT, kv.Put(key="a/short", value="on", ttl_s=3600))
    await call(Verb.KV_PUT, kv.Put(key=base64.b64encode(b"a/binary").decode(), value="/w==", encoding="base64"))
    items = (await call(Verb.KV_BROWSE, browsing.Browse(key="a/", short_values=True)))["items"]
    assert [(one["key"], one["size_bytes"], one["short_value"], bool(one["left_s"])) for one in items] == [
        ("/kv/a/binary", 1, None, False),
        ("/kv/a/long", 121, None, False),
        ("/kv/a/short", 2, "on", True),
    ]
    assert 3000 < items[2]["left_s"] <= 3600
    page = await call(Verb.KV_BROWSE, browsing.Browse(key="a/", after="/kv/a/long", limit=1))
    assert [(one["key"], one["short_value"]) for one in page["items"]] == [("/kv/a/short", None)]


async def test_every_page_of_a_large_prefix_has_all_folders_and_only_the_keys_outside_them(call, monkeypatch):
    monkeypatch.setattr(browsing, "LISTED_FOLDERS", 2)
    for key in ("a/1", "a/2", "a/3", "b", "c/1", "c/2", "c/3", "d", "e", "f/1", "g"):
        revision = (await call(Verb.KV_PUT, kv.Put(key=f"x/{key}")))["revision"]
    while (await call(Verb.KV_USAGE, kv.Nothing()))["revision"] < revision:
        pass
    page = await call(Verb.KV_BROWSE, browsing.Browse(key="x/", limit=2, folders=True))
    assert (page["folders"], page["omitted_folders"]) == (["/kv/x/a/", "/kv/x/c/"], 1)
    assert ([one["key"] for one in page["items"]], page["more"]) == (["/kv/x/b", "/kv/x/d"], True)
    page = await call(Verb.KV_BROWSE, browsing.Browse(key="x/", limit=2, after="/kv/x/d", folders=True))
    assert ([one["key"] for one in page["items"]], page["more"]) == (["/kv/x/e", "/kv/x/g"], False)


async def test_a_search_returns_the_shortest_matches_among_the_keys_that_the_token_may_read(call, monkeypatch):
    monkeypatch.setattr(kv_browsing, "NAMES_PER_TURN", 2)
    monkeypatch.setattr(browsing, "FOUND_KEYS", 2)
    for key in ("flags/checkout-v2", "flags/Checkout", "hr/checkout", "flags/other", "flags/old/checkout"):
        revision = (await call(Verb.KV_PUT, kv.Put(key=key)))["revision"]
    while (await call(Verb.KV_USAGE, kv.Nothing()))["revision"] < revision:
        pass
    found = await call(Verb.KV_SEARCH, browsing.Search(text="CHECK flags"))
    assert found == {"keys": ["/kv/flags/Checkout", "/kv/flags/checkout-v2"], "total": 3}
    assert (await call(Verb.KV_SEARCH, browsing.Search(text="kv")))["total"] == 0
    assert (await call(Verb.KV_SEARCH, browsing.Search(text="/kv/hr")))["total"] == 1
    assert await call(Verb.KV_SEARCH, browsing.Search(text=" ")) == "usage"
    await call(Verb.PERSON_ADD, people.AddPerson(name="hr", role="viewer", password="secret words"))
    token = (await call(Verb.TOKEN_CREATE, people.CreateToken(name="hr", scopes=("kv:hr/:r",))))["token"]
    found = await call(Verb.KV_SEARCH, browsing.Search(text="checkout"), token=token)
    assert found == {"keys": ["/kv/hr/checkout"], "total": 1}
    assert await call(Verb.KV_BROWSE, browsing.Browse(key="flags/"), token=token) == "not_allowed"


@pytest.mark.parametrize(
    ("member", "state"),
    [
        (port.MemberStatus("a"), "leader"),
        (port.MemberStatus("b"), "unknown"),
        (port.MemberStatus("b", matched=5000, silent_s=0.1), "follower"),
        (port.MemberStatus("b", matched=10, silent_s=0.1), "lagging"),
        (port.MemberStatus("b", matched=5000, silent_s=20.0), "silent"),
    ],
)
def test_a_member_is_a_follower_only_if_it_is_known_to_keep_up(member, state):
    status = port.StoreStatus("raft", (member,), "a", 1, 0, 0, 0, committed=5000)
    assert store_summary.member_state(status, member) == state
