"""Sends the key-value requests that both the command line and the Python client need: reading keys in pages,
watching keys, and waiting for a lock.
"""

import base64
import re
import shlex
import urllib.parse
from collections.abc import Awaitable, Callable, Iterator, Mapping
from typing import Any

import msgspec

from tiercast import errors
from tiercast.api import kv
from tiercast.common import key_names, limits, wording
from tiercast.connection import api_client, polling, time_limits
from tiercast.connection.portable import runtimes

KV = f"{api_client.ADMIN}/kv"
POLL_S = 25.0
HELD_BYTES = 16 * 1024 * 1024  # of the pages that a command holds back, so that its read can start again
FIRST_POLL_S = 1.0  # of a wait for a delivery, which then has a state to report if the coordinator stops responding
_LIMIT = re.compile(r"limit=([2-9]|[1-9][0-9]{1,8})/")
MOST_HOLDERS = limits.KV_LEASES  # of a semaphore; each holder needs a lease

Send = Callable[[api_client.Ask], Awaitable[api_client.Answer]]
"""Sends a request through any runtime. Each coroutine that takes this function has a blocking form for the command
line.
"""


def _blocking_sender(client: api_client.Client) -> Send:
    async def send(ask: api_client.Ask) -> api_client.Answer:
        return client.call(ask)

    return send


def get(path: str, parameters: Mapping[str, object], *, patient: bool = True) -> api_client.Ask:
    """Build a GET request to the key-value API with these query parameters."""
    query = "&".join([f"{name}={_query_value(value)}" for name, value in parameters.items()])
    return api_client.Ask(path=f"{KV}/{path}?{query}", patient=patient, parameters=parameters)


def _query_value(value: object) -> str:
    """Encode a value like `urllib.parse.urlencode`, which would take a quarter of the client's time for a read."""
    if isinstance(value, int):
        return str(value).lower()
    return "" if value == "" else urllib.parse.quote_plus(value if isinstance(value, bytes) else str(value))


def _build_long_poll(
    path: str, parameters: Mapping[str, object], wait_s: float, *, patient: bool = False
) -> api_client.Ask:
    """Build a request for which the server waits up to `wait_s` seconds. A server that takes much longer is frozen."""
    ask = get(path, {**parameters, "wait": f"{round(wait_s, 1):g}s"}, patient=patient)
    return msgspec.structs.replace(ask, timeout_s=wait_s + polling.SLACK_S)


class _PageCursor:
    """Builds the requests for the pages of one read, and holds the responses until the caller takes them."""

    def __init__(self, wanted: dict[str, Any], limit: int | None, revision: int, *, keeps_bodies: bool) -> None:
        self._keeps_bodies = keeps_bodies
        self._first = wanted, limit, revision
        self._query, self._left, self._revision = self._first
        self._held: list[tuple[kv.Ranged, bytes]] = []
        self._may_restart = not revision
        self.read_bytes = 0
        self.has_ended = False

    async def advance(self, send: Send) -> None:
        """Read the next page. If the revision is gone and no page has been taken yet, start again."""
        query = {"after": "", **self._query, "limit": self._left or 0, "revision": self._revision}
        try:
            answer = await send(get("keys", query))
        except errors.TiercastError as error:
            if api_client.code_of(error) != errors.ConflictError.code or not (self._may_restart and self._held):
                raise
            self._query, self._left, self._revision = self._first
            self._held, self.read_bytes = [], 0
            return
        page = answer.as_(kv.Ranged)
        self._held.append((page, answer.body if self._keeps_bodies else b""))
        self.read_bytes += len(answer.body)
        self._left = None if self._left is None else self._left - len(page.items)
        self.has_ended = not page.more or self._left == 0 or not page.items
        if not self.has_ended:
            self._query, self._revision = _next_page_query(self._query, page.items[-1]), page.revision

    def take(self) -> list[tuple[kv.Ranged, bytes]]:
        held, self._held, self._may_restart = self._held, [], False
        return held


def pages(
    client: api_client.Client, wanted: dict[str, Any], limit: int | None = None, revision: int = 0
) -> Iterator[tuple[kv.Ranged, bytes]]:
    """Read the keys that the query `wanted` selects, and yield each page with its raw response body. All pages are
    read at the same revision, and together they contain at most `limit` keys.
    """
    cursor = _PageCursor(wanted, limit, revision, keeps_bodies=True)
    while not cursor.has_ended:
        runtimes.run(cursor.advance(_blocking_sender(client)))
        if cursor.read_bytes > HELD_BYTES:
            yield from cursor.take()
    yield from cursor.take()


def read_all_blocking(client: api_client.Client, wanted: dict[str, Any], revision: int = 0) -> kv.Ranged:
    return runtimes.run(read_all(_blocking_sender(client), wanted, revision))


async def read_all(send: Send, wanted: dict[str, Any], revision: int = 0) -> kv.Ranged:
    """Return all keys that the query `wanted` selects, as of `revision` or of one revision during the call."""
    cursor = _PageCursor(wanted, None, revision, keeps_bodies=False)
    while not cursor.has_ended:
        await cursor.advance(send)
    read = [page for page, _body in cursor.take()]
    items = tuple(item for page in read for item in page.items)
    types = tuple({key_bytes(item): item for page in read for item in page.types or ()}.values()) or msgspec.UNSET
    return msgspec.structs.replace(read[0], items=items, types=types, more=False, reporters=msgspec.UNSET)


def _next_page_query(wanted: dict[str, Any], last: kv.Item) -> dict[str, Any]:
    """Return the query for the next page of keys, given the last item of the current page. If the last item's key
    is not UTF-8, this query and all later queries encode their keys as base64.
    """
    if wanted.get("encoding"):
        return {**wanted, "after": last.key}
    after = key_bytes(last)
    try:
        return {**wanted, "after": after.decode()}
    except UnicodeDecodeError:
        prefix = str(wanted["key"]).encode()
        return {**wanted, "key": to_base64(prefix), "after": to_base64(after), "encoding": "base64"}


async def read_history(send: Send, key: str, limit: int, *, prefix: bool, site: str = "") -> kv.History:
    """Read at most `limit` changes of a key or prefix, newest first, in as many pages as they need."""
    wanted = {"key": key, "prefix": prefix} | ({"site": site} if site else {})
    found = (await send(get("history", wanted | {"limit": limit}))).as_(kv.History)
    while found.next and len(found.entries) < limit:
        query = wanted | {"limit": limit - len(found.entries), "after": found.next}
        page = (await send(get("history", query))).as_(kv.History)
        found = msgspec.structs.replace(found, entries=found.entries + page.entries, next=page.next)
    return found


def read_history_blocking(
    client: api_client.Client, key: str, limit: int, *, prefix: bool, site: str = ""
) -> kv.History:
    return runtimes.run(read_history(_blocking_sender(client), key, limit, prefix=prefix, site=site))


def no_history_error(key: str, found: kv.History) -> errors.NotFoundError:
    """Return the error that explains why a key has no history, or why its changes are no longer recorded."""
    name = wording.escape_line_breaks(key or key_names.ROOT)
    if not found.recorded:
        prefix = name[: name.rfind("/") + 1] or name
        return errors.NotFoundError(
            f"changes of {name} are {'no longer' if found.entries else 'not'} recorded",
            hint=key_names.leading_slash_hint(key)
            or f"to record them, an administrator can run `tiercast kv configure {shlex.quote(prefix)} --history`",
        )
    if found.mod_revision:
        return errors.NotFoundError(
            f"{name} has no history",
            hint="it belongs to a lock, an election or a service registration, or has had a lease since before its "
            "prefix was listed",
        )
    return errors.NotFoundError(
        f"{name} does not exist and has no history",
        hint="for the keys that start with this name, run `tiercast kv history` with the name and --prefix",
    )


def watch_query(key: str, revision: int, *, prefix: bool, previous: bool) -> dict[str, object]:
    return {"key": key, "prefix": prefix, "revision": revision} | ({"previous": True} if previous else {})


async def poll_changes(send: Send, key: str, revision: int, *, prefix: bool, previous: bool = False) -> kv.Watched:
    """Send one long poll for the changes of a key or prefix, starting at `revision`. If `revision` is 0, the
    response comes immediately and only reports the current revision.
    """
    wanted = watch_query(key, revision, prefix=prefix, previous=previous)
    return (await send(_build_long_poll("watch", wanted, POLL_S if revision else 0))).as_(kv.Watched)


def poll_changes_blocking(
    client: api_client.Client, key: str, revision: int, *, prefix: bool, previous: bool = False
) -> kv.Watched:
    return runtimes.run(poll_changes(_blocking_sender(client), key, revision, prefix=prefix, previous=previous))


async def wait_for_delivery(
    send: Send, key: str, revision: int, timeout_s: float, now: Callable[[], float]
) -> kv.Delivery:
    """Wait until every reachable server has received a change to a published key, but no longer than `timeout_s`
    seconds. If `send` is cut off at the timeout, return the last known state.
    """
    deadline, state = now() + timeout_s, None
    while True:
        left_s = max(0.0, deadline - now())
        wait_s = min(FIRST_POLL_S if state is None else POLL_S, left_s)
        ask = _build_long_poll("delivery", {"key": key, "revision": revision}, wait_s, patient=True)
        try:
            state = (await send(ask)).as_(kv.Delivery)
        except (errors.UnreachableError, runtimes.Interrupted):
            if state is None or now() < deadline:
                raise
            return state
        if not state.waiting or wait_s == left_s:
            return state


def wait_for_delivery_blocking(
    client: api_client.Client, key: str, revision: int, timeout_s: float, now: Callable[[], float]
) -> kv.Delivery:
    limited = time_limits.LimitedClient(client, now, now() + time_limits.limit_s(timeout_s))
    return runtimes.run(wait_for_delivery(_blocking_sender(limited), key, revision, timeout_s, now))


def lock_queue_prefix(lock: str) -> str:
    """Return the key prefix of a lock's queue. Each client that wants the lock writes a leased key with this
    prefix, and the client with the oldest key holds the lock.
    """
    return f"{lock.rstrip('/')}/"


def queue_key(lock: str, lease: int, limit: int) -> str:
    """Return a client's key in a lock's queue. The key of a semaphore names its limit for the other clients."""
    return f"{lock_queue_prefix(lock)}{'' if limit == 1 else f'limit={limit}/'}{lease:x}"


def contender_limit(lock: str, item: kv.Item) -> int:
    """Return how many holders the client of a key in a lock's queue allows, or 0 for an ordinary key. A client's key
    is named after its lease, which a few of etcd's client libraries write in decimal.
    """
    prefix, queue = key_names.absolute(lock_queue_prefix(lock)), _lock_of(item)
    if not queue.startswith(prefix):
        return 0
    match = _LIMIT.fullmatch(queue.removeprefix(prefix))
    return int(match[1]) if match else int(queue == prefix)


def _lock_of(item: kv.Item) -> str:
    """Return the prefix of the queue in which a key stands for a client, or an empty string for an ordinary key."""
    is_queued = key_names.is_named_after_lease(item.name, item.lease)
    return key_names.absolute(f"{item.name.rpartition('/')[0]}/") if is_queued else ""


def is_contender(lock: str, item: kv.Item) -> bool:
    """Return whether a key below a lock's name stands for a client in the lock's queue."""
    return contender_limit(lock, item) > 0


def is_turn(lock: str, queued: list[kv.Item], limit: int) -> bool:
    """Return whether a client may hold a lock that allows `limit` holders, given the keys ahead of it. Raises
    `ConflictError` if the oldest client has another limit.

    Any other key with another limit blocks the caller, because its client may be `etcdctl lock`, which will expect to
    be alone. That key is no error yet, because its client is probably just leaving with an error of its own.
    """
    ahead = [contender_limit(lock, item) for item in sorted(queued, key=lambda item: item.create_revision)]
    if (current := next(filter(None, ahead), limit)) != limit:
        raise errors.ConflictError(
            f"{wording.escape_line_breaks(lock)} is held as {_describe_limit(current)}, but was requested as "
            f"{_describe_limit(limit)}",
            hint="use the same limit in all programs; to change the limit, stop the holders or choose a new name",
        )
    return len(ahead) < limit and all(other == limit for other in ahead)


def _describe_limit(limit: int) -> str:
    return "a plain lock" if limit == 1 else f"a semaphore with the limit {limit}"


def describe_obstacle(lock: str, queued: list[kv.Item]) -> str:
    """Return an explanation if keys other than the lock's own queue block a lock, or else an empty string. Only keys
    without a lease may be recommended for deletion, because a running program relies on each of the others.
    """
    others = [item for item in queued if not is_contender(lock, item)]
    locks = [item.name for item in others if _lock_of(item)]
    leased = [item.name for item in others if item.lease and not _lock_of(item)]
    lasting = [item.name for item in others if not item.lease]
    causes = [
        f"{kind} ({wording.listing(map(wording.escape_line_breaks, names))})"
        for kind, names in (
            ("clients of other locks", locks),
            ("keys with a live lease", leased),
            ("ordinary keys that never expire", lasting),
        )
        if names
    ]
    if not causes:
        return ""
    advice = "delete the keys that never expire" if lasting else "wait until they are released"
    return (
        f"the lock {wording.escape_line_breaks(lock)} is blocked by {' and '.join(causes)} below its name; "
        f"choose a lock name that has no keys below it, or {advice}"
    )


async def read_queue(send: Send, lock: str, revision: int) -> tuple[list[kv.Item], int]:
    """Return the keys that are ahead of the caller in a lock's queue, and the store revision at which they were
    read. `revision` is the revision at which the caller joined the queue.
    """
    queue = await read_all(send, {"key": lock_queue_prefix(lock), "prefix": True, "keys_only": True})
    return [item for item in queue.items if item.create_revision < revision], queue.revision


async def wait_for_turn(send: Send, queued: list[kv.Item], revision: int, wait_s: float) -> None:
    """Wait until the key directly ahead of the caller in a lock's queue changes, but no longer than `wait_s`
    seconds. `queued` and `revision` are the results of `read_queue`.
    """
    last = max(queued, key=lambda item: item.create_revision)
    wanted = {"key": last.key, "encoding": last.encoding, "revision": revision + 1}
    await send(_build_long_poll("watch", wanted, wait_s))


async def wait_for_permit(
    send: Send, lock: str, limit: int, queue: tuple[list[kv.Item], int], left_s: Callable[[], float]
) -> None:
    """Like `wait_for_turn`, for a semaphore, any of whose holders may be the next to leave. `queue` is the result of
    `read_queue`, and `left_s` returns how much longer to wait. Raises the error of `is_turn`.
    """
    queued, revision = queue
    while not is_turn(lock, queued, limit) and (wait_s := left_s()) > 0:
        wanted = {"key": lock_queue_prefix(lock), "prefix": True, "revision": revision + 1}
        changes = (await send(_build_long_poll("watch", wanted, wait_s))).as_(kv.Watched)
        if not changes.events:
            return
        deleted = {key_bytes(event.item) for event in changes.events if event.type == "delete"}
        queued, revision = [item for item in queued if key_bytes(item) not in deleted], changes.revision


def json_safe_text(data: bytes) -> str | None:
    """Return a key's value as text for a JSON request. Return None if the value must be sent as base64 instead,
    because it is not UTF-8 or contains too many control characters.
    """
    try:
        text = data.decode()
    except UnicodeDecodeError:
        return None
    return text if len(msgspec.json.encode(text)) <= 2 * len(data) + 2 else None


def to_base64(data: bytes) -> str:
    """Encode a key or value for a request with `encoding: base64`."""
    return base64.b64encode(data).decode()


def key_bytes(item: kv.Pair) -> bytes:
    """Return the key of an API item as bytes, decoding it from base64 if necessary."""
    return base64.b64decode(item.key) if item.encoding == "base64" else item.key.encode()
