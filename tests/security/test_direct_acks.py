"""A program's report skips the ordinary handler of a direct connection only with a valid token and folder."""

import msgspec
import pytest

from coordinator.api.direct import leader
from coordinator.state import token_table
from tests.support import conditions, direct_world
from tiercast.api import base, frames, people, readers
from tiercast_core.trust import tokens

pytestmark = pytest.mark.integration


def test_only_a_permitted_report_of_a_valid_token_is_recorded_without_the_ordinary_handler(tmp_path, monkeypatch):
    handled, respond = [], leader.Leader.respond
    monkeypatch.setattr(leader.Leader, "respond", lambda *given: handled.append(given[1]) or respond(*given))
    with direct_world.running(tmp_path) as system:
        token = system.new_token("shop", "viewer", scopes=("kv:shop/:r",), ttl_s=3600)
        known, peer = system.mic.ctx.component(token_table.TokenTable), system.peer(token)
        conditions.until(lambda: tokens.public_id(token) in known.records, "the copy of the token")

        def report(prefix="shop/", pid=1):
            body = msgspec.json.encode(readers.Ack(prefix=prefix, id="a", pid=pid))
            peer.send(frames.Request(1, base.Verb.KV_ACK, body))
            return peer.receive().code

        assert (report(), handled) == ("", [])
        assert (report("billing/"), report(pid=2**64)) == ("not_allowed", "usage")
        forged = token[:-2] + ("aa" if token[-2:] != "aa" else "bb")
        assert not leader.Leader(system.mic).try_acknowledge(forged, b'{"prefix": "shop/", "id": "b"}', "c")
        system.request(base.Verb.TOKEN_REVOKE, people.RevokeToken(tokens.public_id(token)))
        conditions.until(lambda: tokens.public_id(token) not in known.records, "the end of the token")
        assert report(pid=2) == "unauthenticated"
        assert [one["pid"] for one in system.request(base.Verb.KV_READERS, readers.ListReaders())["readers"]] == [1]
