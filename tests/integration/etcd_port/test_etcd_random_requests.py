"""Sends the same random JSON requests to a real etcd and to the port, with sizes and spellings near every limit.

What etcd accepts has the same answer here, or fails with an error that explains a limit of the manual.
"""

import base64
import json
import random
import re

import pytest

from coordinator.api.etcd import json_gateway, json_messages, listener
from tests.support import etcd_json, etcd_shop, manual

pytestmark = [pytest.mark.anyio, pytest.mark.integration, pytest.mark.etcd]

REQUESTS = 300
DAY_S = 86400
EXPLAINED = {
    r"the key is too long: \d+ bytes \(limit 1020\)": "Keys above 1,020 bytes",
    r"the lease TTL is too long: \d+ s \(limit 2592000\)": "TTLs above 30 days",
    "choosing the lease id is not supported": "a client cannot choose the lease ID",
    "has further text after its JSON object": "JSON with text after the request",
}
"""The errors for requests that only etcd accepts, with the manual's words for them."""
LOOSE_BASE64 = "is not base64 with padding", "Base64 without padding or in the URL-safe alphabet"
"""The same for a spelling that only some builds of etcd accept. It explains no error for another spelling."""


class Requests:
    def __init__(self, rng):
        self._rng, self.has_loose_base64 = rng, False

    def make(self):
        self.has_loose_base64 = False
        path, make = self._rng.choice(
            [("kv/put", self._put), ("kv/range", self._range), ("kv/txn", self._txn)] * 3
            + [("kv/deleterange", self._delete), ("lease/grant", self._grant)]
        )
        return f"/v3/{path}", json.dumps(make()) + self._rng.choice([""] * 30 + ["\r\n", "{}"])

    def _bytes(self, data):
        text = base64.b64encode(data).decode()
        wrapped = base64.encodebytes(data).decode()
        spellings = [text, text, wrapped, wrapped.replace("\n", "\r\n"), list(data) if len(data) < 2000 else text]
        chosen = self._rng.choice(spellings * 8 + [text.rstrip("="), base64.urlsafe_b64encode(data).decode()])
        self.has_loose_base64 |= chosen not in spellings
        return chosen

    def _number(self, *choices):
        number = self._rng.choice(choices)
        return self._rng.choice([number, str(number), f" {number} "] * 8 + [None, "null", "", float(number)])

    def _key(self):
        start = self._rng.choice([b"a", b"a/", b"b\0", b"\xfb\xff", b"\xff"])
        size = self._rng.choice([0] * 8 + [1019, 1020, 1020, 1021, 1025, 5000])
        return start.ljust(size, self._rng.choice([b"k", b"\xff"]))

    def _span(self):
        key = self._key()
        end = self._rng.choice([b"", b"", b"\0", key + b"\0", key + b"\xff", self._key()])
        return {"key": self._bytes(key), self._rng.choice(["range_end", "rangeEnd"]): self._bytes(end)}

    def _put(self):
        size = self._rng.choice([0, 1, 2, 3, 57, 58, 4096] * 10 + [1_500_000, 1_572_865])
        fields = {"key": self._bytes(self._key()), "value": self._bytes(self._rng.randbytes(size))}
        return {**fields, "prev_kv": self._rng.random() < 0.3, "lease": self._number(0), "[un.known]": [None]}

    def _range(self):
        order = self._rng.choice([None, 0, 2, "ASCEND", "DESCEND"])
        limit = self._number(0, 1, 2, -1, 2**40)
        return {**self._span(), "limit": limit, "sort_order": order, "keys_only": self._rng.random() < 0.7}

    def _delete(self):
        return {**self._span(), "prevKv": self._rng.random() < 0.3}

    def _txn(self):
        kinds = {"request_put": self._put, "request_range": self._range, "request_delete_range": self._delete}
        success, failure = ([{kind: kinds[kind]()}] for kind in self._rng.choices(list(kinds), k=2))
        compare = {**self._span(), "result": self._rng.choice([0, 1, "LESS"]), "version": self._number(0, 1, 2)}
        return {"compare": [compare] * self._rng.choice([0, 1, 1, 1, 128, 129]), "success": success, "failure": failure}

    def _grant(self):
        ttl = self._number(-1, 2, 600, 30 * DAY_S, 30 * DAY_S + 1, 365 * DAY_S, 9 * 10**9, 9 * 10**9 + 1, 2**62)
        return {"TTL": ttl, "ID": self._rng.choice([0, 0, 0, self._rng.randrange(1, 2**62)])}


def test_the_manual_lists_the_differences():
    page = (manual.DOCS / "reference" / "etcd.md").read_text()
    assert [words for words in [*EXPLAINED.values(), LOOSE_BASE64[1]] if words not in page] == []


async def test_what_etcd_accepts_has_the_same_answer_or_an_explanation(tmp_path, seed):
    requests = Requests(random.Random(seed))
    async with (
        etcd_json.real_etcd(tmp_path) as theirs,
        etcd_shop.opened(tmp_path) as shop,
        etcd_json.asking(shop) as ours,
    ):
        for _ in range(REQUESTS):
            path, body = requests.make()
            status, answer = await etcd_json.ask(ours, path, body)
            explained = [*EXPLAINED, LOOSE_BASE64[0]] if requests.has_loose_base64 else EXPLAINED
            if status != 200 and any(re.search(pattern, answer["message"]) for pattern in explained):
                continue  # etcd would get keys that the port lacks
            expected_status, expected = await etcd_json.ask(theirs, path, body)
            if expected_status != 200 and status == 200:  # a lenient spelling, such as 1.0
                method = json_gateway.PATHS[path.removeprefix("/v3")].partition("/")[2]
                takes = next(row.takes for row in listener.ROWS if row.method == method)
                request = json_messages.parse_request_body(body.encode(), takes)
                expected_status, expected = await etcd_json.ask(theirs, path, json_messages.encode(request).decode())
            assert (status == 200) == (expected_status == 200), (path, body[:300], answer, expected)
            if status == 200:
                assert etcd_json.alike(answer) == etcd_json.alike(expected), (path, body[:300])
