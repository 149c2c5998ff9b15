"""The calls of `tiercast.Client` and `tiercast.aio.Client`, written once for both. `Client` documents them."""

import functools
import os
import pathlib
import time
import urllib.parse
from collections.abc import Awaitable, Callable, Mapping, Sequence

import msgspec

from tiercast import direct_requests, errors, items, sessions, staged_writes, transactions, transport
from tiercast.api import base, kv, service_messages, unsupported
from tiercast.common import decoding, limits, redaction, wording
from tiercast.connection import api_client, key_requests, service_requests, time_limits
from tiercast.connection.portable import runtimes

OLD_COORDINATOR_S = 5.0  # after which a client checks again whether the coordinator has been upgraded
_ALL_STEPS = -1
_LACKS_CONDITION = unsupported.Unsupported(unsupported.Code.FIELD, "unless_used")
_Send = Callable[[bool], Awaitable[api_client.Answer]]


class Changes(msgspec.Struct, frozen=True):
    """A batch of key changes from a watch. The batch contains one or more complete transactions, up to and
    including `revision`.
    """

    revision: int
    events: tuple[kv.Event, ...]
    reset: bool = False
    """If true, `events` lists every existing key, and the watcher must discard the keys that it knew before."""
    staged: tuple[int, ...] = ()
    """The revisions at which staged changes that were still running at `revision` have written the folder."""
    types: tuple[kv.Event, ...] = ()
    """The changes of the hidden keys that hold the types of settings."""


class _Committed(msgspec.Struct, frozen=True):
    """The part of `kv.Done` that a put needs."""

    revision: int
    succeeded: bool = True


async def _read(api: transport.Transport, key: str, *, prefix: bool, revision: int = 0) -> kv.Ranged:
    transactions.check_key(key)
    if revision < 0:
        raise errors.UsageError(f"a revision must not be negative: {revision}")
    return items.name_listing_keys(await key_requests.read_all(api.read, {"key": key, "prefix": prefix}, revision))


async def _commit(api: transport.Transport, request: kv.Txn) -> kv.Done:
    return (await api.submit(f"{key_requests.KV}/txn", request)).as_(kv.Done)


async def get(api: transport.Transport, key: str, *, revision: int = 0) -> kv.Item | None:
    if revision or (request := direct_requests.get(key)) is None:
        return next(iter((await _read(api, key, prefix=False, revision=revision)).items), None)
    answer = await api.read_either(request, lambda: key_requests.get("keys", {"key": key}))
    if (binary := items.read_binary_item(answer.body)) is not None:
        return binary
    found = answer.as_(kv.Ranged).items
    return items.with_name(found[0]) if found else None


async def get_prefix(api: transport.Transport, prefix: str, *, revision: int = 0) -> tuple[kv.Item, ...]:
    return (await _read(api, prefix, prefix=True, revision=revision)).items


async def history(api: transport.Transport, key: str) -> tuple[kv.HistoryEntry, ...]:
    transactions.check_key(key)
    found = await key_requests.read_history(api.send, key, limits.KV_HISTORY_ENTRIES, prefix=False)
    if not found.recorded and not found.entries:
        raise key_requests.no_history_error(key, found)
    return tuple(map(items.entry_with_name, found.entries))


async def put(
    api: transport.Transport,
    key: str,
    value: str | bytes,
    *,
    lease: int = 0,
    ttl: float | None = None,
    urgent: bool = False,
) -> int:
    if ttl is not None:
        return (
            await _commit(api, kv.Txn(success=(_to_operation(key, value, lease, ttl),), encoding="base64"))
        ).revision
    with sessions.Call() as call:
        send = functools.partial(_send_put, api, key, value, lease, call)
        if lease != 0:
            return (await send(False)).as_(_Committed).revision
        if not urgent and (done := await _write_unless_used(api, send)).succeeded:
            return done.revision
        return await staged_writes.submit(api, [_to_operation(key, value, lease)], call, urgent=urgent)


def _to_operation(key: str, value: str | bytes, lease: int, ttl: float | None = None) -> kv.Operation:
    transactions.check_value_size(value)
    return transactions.request((), [transactions.Put(key, value, lease, ttl)], ()).success[0]


def _send_put(
    api: transport.Transport, key: str, value: str | bytes, lease: int, call: sessions.Call, unless_used: bool
) -> Awaitable[api_client.Answer]:
    def to_ask() -> api_client.Ask:
        one, condition = _to_operation(key, value, lease), unless_used or msgspec.UNSET
        body = kv.Put(key=one.key, value=one.value, lease=one.lease, encoding="base64", unless_used=condition)
        return api_client.post(f"{key_requests.KV}/put", msgspec.json.encode(body), call.key)

    if (request := direct_requests.put(key, value, lease, call.key, unless_used=unless_used)) is None:
        return api.send(to_ask(), call)
    return api.send_either(request, to_ask, call)


async def delete(api: transport.Transport, key: str, *, prefix: bool = False, urgent: bool = False) -> int:
    (one,) = transactions.request((), [transactions.Delete(key, prefix)], ()).success
    with sessions.Call() as call:
        if (
            not urgent
            and (done := await _write_unless_used(api, functools.partial(_send_delete, api, one, call))).succeeded
        ):
            return done.revision
        return await staged_writes.submit(api, [one], call, urgent=urgent)


def _send_delete(
    api: transport.Transport, one: kv.Operation, call: sessions.Call, unless_used: bool
) -> Awaitable[api_client.Answer]:
    body = kv.Delete(key=one.key, prefix=one.prefix, encoding="base64", unless_used=unless_used or msgspec.UNSET)
    return api.send(api_client.post(f"{key_requests.KV}/delete", msgspec.json.encode(body), call.key), call)


async def _write_unless_used(api: transport.Transport, send: _Send) -> _Committed:
    """Send a write with the field `unless_used`, or without it to a coordinator that does not know the field."""
    if (channel := api.channel) is None or not channel.is_old_until or time.monotonic() >= channel.is_old_until:
        try:
            return (await send(True)).as_(_Committed)
        except errors.TiercastError as error:  # a web role rejects the field with another code than a coordinator
            # If the coordinator has gone back to the previous version, the rejection may follow a lost response.
            rejection = error.__cause__ if isinstance(error, errors.UnknownOutcomeError) else error
            if unsupported.parse_error_detail(str(rejection)) != _LACKS_CONDITION:
                raise
        if channel is not None:
            channel.is_old_until = time.monotonic() + OLD_COORDINATOR_S
    return (await send(False)).as_(_Committed)


def _is_filled_mapping(values: object) -> bool:
    return isinstance(values, Mapping) and bool(values)


async def update(api: transport.Transport, values: Mapping[str, str | bytes | None], *, urgent: bool = False) -> int:
    if not _is_filled_mapping(values):
        raise errors.UsageError("`values` must be a mapping with at least one key", hint='write {"shop/port": "8080"}')
    for value in values.values():
        transactions.check_value_size(value)
    writes = [transactions.Delete(key) if one is None else transactions.Put(key, one) for key, one in values.items()]
    with sessions.Call() as call:
        return await staged_writes.submit(api, transactions.request((), writes, ()).success, call, urgent=urgent)


async def txn(
    api: transport.Transport,
    compare: Sequence[transactions.Compare] = (),
    success: Sequence[transactions.Operation] = (),
    failure: Sequence[transactions.Operation] = (),
) -> kv.Done:
    request = transactions.request(compare, success, failure)
    done = await _commit(api, request)
    responses = transactions.responses(request, done)
    return msgspec.structs.replace(done, responses=tuple(map(items.name_listing_keys, responses)))


async def poll(
    api: transport.Transport, key: str, *, prefix: bool = False, revision: int = 0, previous: bool = False
) -> Changes | None:
    transactions.check_key(key)
    try:
        if revision:
            batch = await key_requests.poll_changes(api.once().read, key, revision, prefix=prefix, previous=previous)
            if not batch.reset:
                return Changes(
                    batch.revision,
                    items.name_batch_keys(batch).events,
                    staged=batch.staged or (),
                    types=batch.types or (),
                )
        current = await _read(api, key, prefix=prefix)
    except errors.TiercastError as error:
        if not transport.is_temporary(error):
            raise
        await api.pause()
        return None
    events, types = (
        tuple(kv.Event(type="put", item=item) for item in one) for one in (current.items, current.types or ())
    )
    return Changes(current.revision, events, reset=True, staged=current.staged or (), types=types)


async def wait_published(api: transport.Transport, key: str, revision: int, *, timeout: float = 60.0) -> kv.Delivery:
    limited = api.on(runtimes.Limited(api.runtime, time_limits.limit_s(timeout)))
    try:
        return await key_requests.wait_for_delivery(limited.send, key, revision, timeout, time.monotonic)
    except runtimes.Interrupted:
        raise errors.UnreachableError(f"no answer from {api.place}: timed out") from None


async def leader(api: transport.Transport, election: str) -> kv.Item | None:
    queue = await get_prefix(api, key_requests.lock_queue_prefix(election))
    oldest = min(queue, key=lambda item: item.create_revision, default=None)
    # No candidate wins while an older ordinary key exists.
    return oldest if oldest is not None and key_requests.contender_limit(election, oldest) == 1 else None


async def services(api: transport.Transport, template: str = "", *, site: str = "") -> service_messages.ServiceList:
    return await service_requests.fetch_pages(api.send, template, site)


async def status(api: transport.Transport, *, application: str | None = None) -> base.StatusView:
    query = urllib.parse.urlencode({"details": "true", **_limited_to(application)})
    return (await api.send(api_client.Ask(path=f"{api_client.CFG}/status?{query}"))).as_(base.StatusView)


def _limited_to(application: str | None) -> dict[str, str]:
    if application == "":  # probably an unset variable, which must not stand for the whole system
        raise errors.UsageError("the application is empty", hint="pass a name, or None for the whole system")
    return {} if application is None else {"application": application}


async def apply(  # noqa: PLR0913 the keywords of `Client.apply`
    api: transport.Transport,
    *paths: str | os.PathLike[str],
    message: str = "",
    if_revision: int = 0,
    stages: Sequence[str] | str = (),
    steps: int | None = None,
    application: str | None = None,
    allow_removals: int | None = None,
    overwrite: bool = False,
) -> base.Applied:
    source, path = base.Source(files=tuple(map(_file, paths))), f"{api_client.CFG}/apply"
    stages = tuple(stages.split(",") if isinstance(stages, str) and stages else stages)
    request: dict[str, object] = {"source": source, "message": message, "if_revision": if_revision}
    request |= (own := _limited_to(application))
    if stages:
        request["stages"] = stages
    if allow_removals is not None:
        request["allow_removals"] = allow_removals
    if overwrite:
        request["overwrite"] = True
    if steps is not None:
        return (await api.submit(path, request | {"steps": steps})).as_(base.Applied)
    try:
        return (await api.submit(path, request)).as_(base.Applied)
    except errors.RefusedError:
        planned = (await api.submit(f"{api_client.CFG}/plan", {"source": source, **own})).as_(base.Planned)
        if not planned.steps:
            raise
    _check_migration(planned)
    request |= {"steps": _ALL_STEPS, "if_revision": if_revision or planned.base.revision}
    return (await api.submit(path, request)).as_(base.Applied)


def _check_migration(planned: base.Planned) -> None:
    """Raise `RefusedError` if a planned migration would wait for an offline server or cannot be undone. `tiercast
    apply --yes` applies the same rule.
    """
    offline = dict.fromkeys(server for step in planned.steps for server in step.waits_for)
    final = next((step.final for step in planned.steps if step.final), "")
    if offline or final:
        risk = f"would wait for {wording.listing(offline)} (offline)" if offline else f"cannot be undone: {final}"
        raise errors.RefusedError(
            f"the change was not started, because its {len(planned.steps)}-step migration {risk}",
            hint=f"to start the migration anyway, pass steps={len(planned.steps)}",
        )


def _file(path: str | os.PathLike[str]) -> base.File:
    try:
        return base.File(os.fspath(path), decoding.document(pathlib.Path(path).read_bytes()))
    except OSError as error:
        raise errors.UsageError(f"cannot read {os.fspath(path)}: {redaction.reason(error)}") from error
    except decoding.NotTextError as error:
        raise errors.UsageError(f"{os.fspath(path)} is not a text file") from error
