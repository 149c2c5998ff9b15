#!/usr/bin/env python3
"""Prints the keys under a prefix and then every change. Needs a token, the system's CA and the standard library.

export TIERCAST_TOKEN=$(tiercast admin token create --scope kv:/kv/app/:r --certificate app -o name)
python3 watch_keys.py https://10.1.0.11:8443 app/ca.pem app/
"""

import base64
import json
import os
import ssl
import sys
import time
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Iterator
from typing import Any

RETRY_S = 1.0  # the watch resumes after a coordinator restart without missing a change


def to_base64(data: bytes) -> str:
    return base64.b64encode(data).decode()


def to_text(data: bytes) -> str:
    return data.decode("utf-8", "backslashreplace")


class Keys:
    """A client for the key-value store. It sends keys and values in base64, because they can be any bytes."""

    def __init__(self, server: str, ca: str, token: str) -> None:
        self._server = f"https://{server.removeprefix('https://').rstrip('/')}"
        self._trusted = ssl.create_default_context(cafile=ca)
        self._headers = {"Authorization": f"Bearer {token}"}

    def get(self, path: str, **query: str) -> dict[str, Any]:
        query_string = urllib.parse.urlencode({**query, "encoding": "base64"})
        url = f"{self._server}/api/admin/v1/kv/{path}?{query_string}"
        request = urllib.request.Request(url, headers=self._headers)  # noqa: S310 always https
        with urllib.request.urlopen(request, context=self._trusted, timeout=60) as response:  # noqa: S310 as above
            return json.load(response)

    def all(self, prefix: bytes) -> tuple[int, list[dict[str, Any]]]:
        """Return a revision and all keys at that revision, reading up to 1,000 keys per request."""
        query = {"key": to_base64(prefix), "prefix": "true"}
        page = self.get("keys", **query)
        items, revision = page["items"], page["revision"]
        while page["more"]:
            page = self.get("keys", **query, after=items[-1]["key"], revision=str(revision))
            items += page["items"]
        return revision, items

    def changes(self, prefix: bytes) -> Iterator[tuple[bytes, bytes | None]]:
        """Yield every key with its value, and then every change. A deleted key has the value None."""
        revision, existing = 0, set[bytes]()
        while True:
            try:
                if not revision:
                    revision, items = self.all(prefix)
                    current = dict(map(self._pair, items))
                    yield from ((key, None) for key in sorted(existing - current.keys()))  # deleted during a gap
                    yield from current.items()
                    existing = set(current)
                query = {"key": to_base64(prefix), "prefix": "true", "revision": str(revision + 1)}
                update = self.get("watch", **query, wait="25s")
            except urllib.error.HTTPError as refused:
                if refused.code < 500 and refused.code != 429:
                    raise SystemExit(json.load(refused)["detail"]) from None
            except OSError as problem:
                print(f"{self._server}: {problem}; trying again", file=sys.stderr)
            else:
                for change in update["events"]:
                    key, value = self._pair(change["item"])
                    (existing.add if change["type"] == "put" else existing.discard)(key)
                    yield key, value if change["type"] == "put" else None
                revision = 0 if update["reset"] else update["revision"]
                continue
            time.sleep(RETRY_S)

    @staticmethod
    def _pair(item: dict[str, Any]) -> tuple[bytes, bytes]:
        return base64.b64decode(item["key"]), base64.b64decode(item["value"])


if __name__ == "__main__":
    if len(sys.argv) != 4 or "TIERCAST_TOKEN" not in os.environ:
        raise SystemExit(__doc__)
    server, ca, prefix = sys.argv[1:]
    for key, value in Keys(server, ca, os.environ["TIERCAST_TOKEN"]).changes(f"/kv/{prefix}".encode()):
        print(to_text(key), "deleted" if value is None else to_text(value), flush=True)
