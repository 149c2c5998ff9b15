"""Messages of etcd's API in JSON: nothing is read as another key, order or condition than the client wrote."""

import itertools
import json

import pytest
from aetcd.rpc import kv_pb2, rpc_pb2

from coordinator.api.etcd import json_messages


def test_fields_are_read_under_both_of_their_names_and_numbers_also_as_strings() -> None:
    for body in (
        b'{"key": "YQ==", "range_end": "Yg==", "limit": "3", "sort_order": "DESCEND"}',
        b'{"key": "YQ==", "rangeEnd": "Yg==", "limit": 3, "sortOrder": 2, "unknown": [1], "revision": null}',
    ):
        wanted = rpc_pb2.RangeRequest(key=b"a", range_end=b"b", limit=3, sort_order=rpc_pb2.RangeRequest.DESCEND)
        assert json_messages.parse_request_body(body, rpc_pb2.RangeRequest) == wanted
    assert json_messages.parse_request_body(b" ", rpc_pb2.RangeRequest) == rpc_pb2.RangeRequest()


@pytest.mark.parametrize(
    ("body", "expected_text"),
    [
        ('{"compare": [{"key": "app/leader"}]}', "key is not base64"),
        ('{"compare": [{"key": "YQ"}]}', "key is not base64"),
        ('{"failure": [{"request_range": {"key": 7}}]}', "key is not base64"),
        ('{"success": [{"request_put": {"key": "YQ==", "value": "!"}}]}', "value is not base64"),
        ('{"compare": [{"result": "SAME"}]}', "result must be one of"),
        ('{"compare": {"result": "EQUAL"}}', "compare"),
        ('{"compare": [{"version": 1.5}]}', "version"),
        ('{"compare": [{"version": "99999999999999999999"}]}', "version"),
        ("[]", "not a JSON object"),
        ("{", "not JSON"),
        ("[" * 100_000, "not JSON"),
        ('{"success": [{"request_txn": ' * 150 + "{}" + "}]}" * 150, "deep"),
    ],
)
def test_what_does_not_fit_is_refused_by_its_name(body: str, expected_text: str) -> None:
    with pytest.raises(json_messages.UnreadableError) as refused:
        json_messages.parse_request_body(body.encode(), rpc_pb2.TxnRequest)
    assert expected_text in refused.value.message


def test_an_answer_has_strings_for_long_numbers_and_leaves_out_what_is_not_set() -> None:
    item = kv_pb2.KeyValue(key=b"a\xff", value=b"", mod_revision=2**60)
    answer = rpc_pb2.RangeResponse(kvs=[item], count=1)
    assert json.loads(json_messages.encode(answer)) == {
        "kvs": [{"key": "Yf8=", "mod_revision": str(2**60)}],
        "count": "1",
    }


def test_requests_of_a_stream_are_found_wherever_its_parts_are_cut() -> None:
    body = '{"create_request":{"key":"YQ=="}} {"progress_request":{}}\n{"cancel_request":{"watch_id":"1"},"x":"ü"}'
    for size in (1, 2, 7, 1000):
        split, data = json_messages.RequestParser(rpc_pb2.WatchRequest), body.encode()
        found = [
            one.WhichOneof("request_union")
            for place in range(0, len(data), size)
            for one in split.feed(data[place : place + size])
        ]
        assert found == ["create_request", "progress_request", "cancel_request"]
        assert list(split.feed(b"", end=True)) == []


@pytest.mark.parametrize("body", [b"{", b"xx", b"\xff\xff\xff\xff", b'{"a":"' + b"x" * 20_000, b"7"])
def test_a_stream_of_something_else_is_refused(body: bytes) -> None:
    split = json_messages.RequestParser(rpc_pb2.WatchRequest)
    with pytest.raises(json_messages.UnreadableError):
        list(itertools.chain(split.feed(body), split.feed(b"", end=True)))
