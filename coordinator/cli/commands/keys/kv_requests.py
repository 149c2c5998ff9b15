"""The API requests that the `tiercast kv` commands share: paged reads, watches and writes."""

import base64
import urllib.parse
from collections.abc import Iterator, Mapping
from typing import Any

import msgspec

from coordinator import errors
from coordinator.apitypes import kv as apitypes_kv
from coordinator.cli import exits, session
from coordinator.cli.http import api_client

KV = f"{api_client.ADMIN}/kv"
WAIT = "25s"
AGAIN_S = 1.0


def get(path: str, parameters: Mapping[str, object], *, patient: bool = True) -> api_client.Ask:
    """Build a GET request with these query parameters."""
    query = {
        name: str(value).lower() if isinstance(value, bool) else value for name, value in parameters.items()
    }
    return api_client.Ask(path=f"{KV}/{path}?{urllib.parse.urlencode(query)}", patient=patient)


def post(console: session.Session, path: str, parameters: dict[str, Any] | None = None) -> api_client.Answer:
    """Send a change. The body is empty if `parameters` is None."""
    body = b"" if parameters is None else msgspec.json.encode(parameters)
    ask = api_client.post(f"{KV}/{path}", body, console.random.token(16))
    return console.client().call(ask)


def pages(
    console: session.Session, wanted: dict[str, Any], limit: int | None = None, revision: int = 0
) -> Iterator[tuple[apitypes_kv.Ranged, bytes]]:
    """Yield pages with up to `limit` keys in total, all read at the same revision."""
    left, client = limit, console.client()
    while True:
        answer = client.call(get("keys", {"after": "", **wanted, "limit": left or 0, "revision": revision}))
        page = answer.as_(apitypes_kv.Ranged)
        yield page, answer.body
        left = None if left is None else left - len(page.items)
        if not page.more or left == 0 or not page.items:
            return
        wanted, revision = _following(wanted, page.items[-1]), page.revision


def _following(wanted: dict[str, Any], last: apitypes_kv.Item) -> dict[str, Any]:
    """Return the query for the page after `last`. It switches to base64 at the first key that is not UTF-8."""
    if wanted.get("encoding"):
        return {**wanted, "after": last.key}
    after = key_bytes(last)
    try:
        return {**wanted, "after": after.decode()}
    except UnicodeDecodeError:
        prefix = str(wanted["key"]).encode()
        return {**wanted, "key": coded(prefix), "after": coded(after), "encoding": "base64"}


def changes(
    console: session.Session, key: str, revision: int, *, prefix: bool
) -> Iterator[apitypes_kv.Watched]:
    """Yield changes until interrupted, without missing any while the coordinator restarts."""
    client = console.client()
    while True:
        wanted = {"key": key, "prefix": prefix, "revision": revision, "wait": WAIT if revision else "0s"}
        try:
            answer = client.call(get("watch", wanted, patient=False))
        except (errors.UnreachableError, api_client.ProblemError) as error:
            if exits.of_code(api_client.code_of(error)) is not exits.Exit.NO_COORDINATOR:
                raise
            console.progress(f"{error.message}; retrying")
            console.sleep(AGAIN_S)
            continue
        batch = answer.as_(apitypes_kv.Watched)
        yield batch
        revision = batch.revision + 1


def coded(data: bytes) -> str:
    """Encode a key or value for a request with `encoding: base64`."""
    return base64.b64encode(data).decode()


def key_bytes(item: apitypes_kv.Item) -> bytes:
    """Return the decoded key of an item."""
    return base64.b64decode(item.key) if item.encoding == "base64" else item.key.encode()
