"""Reports the open problems to the receivers in the active document, and handles `tiercast notify test`.

A notice is stored before its message is sent, and is marked afterwards. After a failover, a message can therefore be
sent twice, but it is not lost. Each delivery has a task of its own, so a slow receiver delays nothing else.
"""

import functools
import importlib
from collections.abc import Callable

import anyio.abc
import anyio.to_thread
import msgspec

from coordinator.external import connections
from coordinator.request import context
from coordinator.secrets import records, revisions, versions
from coordinator.state import alert_destinations
from coordinator.status.problems import deferrals, outbox, saving, tracking
from tiercast import errors
from tiercast.api import findings, problems
from tiercast_core.document import admin_access, expansion, receivers
from tiercast_core.host import logs
from tiercast_core.trust import secret_values
lazy from coordinator.status.problems import formats

PREFIX, DEFERRED_PREFIX = b"/private/notices/", b"/private/deferred-mail/"
TEST_S = 50.0  # a client waits 60 s for the response

_LOG = logs.Log("mic")


class _Stored:
    """The records in the store, and the outboxes that no longer have a receiver in the document."""

    def __init__(self) -> None:
        self.notices = saving.PrefixRecordStore(PREFIX, outbox.Notice)
        """Keyed by `RECEIVER/PROBLEM`."""
        self.deferred = saving.PrefixRecordStore(DEFERRED_PREFIX, deferrals.DeferredMail)
        """Keyed by `RECEIVER/NUMBER`."""
        self.destinations = saving.PrefixRecordStore(alert_destinations.PREFIX, alert_destinations.Destination)
        self.removed: dict[str, outbox.ReceiverOutbox] = {}
        self.is_loaded = False


async def reconcile(tasks: anyio.abc.TaskGroup, ctx: context.RequestContext) -> float:
    """Update the list of problems, start the deliveries that are due, and return the seconds until the next pass."""
    delay_s = await tracking.reconcile(ctx)
    stored, boxes = ctx.component(_Stored), ctx.component(outbox.Outboxes)
    if not stored.is_loaded:
        await _load(ctx)
    _sync_receiver_outboxes(ctx)
    _update_notices(ctx)
    wall, now = ctx.clock.wall(), ctx.clock.monotonic()
    messages = [(box, box.next_message(wall, now)) for box in (*boxes.values(), *stored.removed.values())]
    await _save(ctx)
    for box, message in messages:
        if message is not None:
            tasks.start_soon(_deliver, ctx, box, message)
    for name, queue in ctx.component(deferrals.Queues).items():
        if mail := queue.next_mail(now):
            tasks.start_soon(_retry_deferred_mail, ctx, boxes[name], queue, mail)
    return delay_s


async def _load(ctx: context.RequestContext) -> None:
    stored = ctx.component(_Stored)
    boxes = ctx.component(outbox.Outboxes)
    queues = ctx.component(deferrals.Queues)
    notices, deferred = await stored.notices.load(ctx), await stored.deferred.load(ctx)
    earlier = {name: one.as_receiver() for name, one in (await stored.destinations.load(ctx)).items()}
    for name, receiver in {**earlier, **receivers.of_document(ctx.state.document)}.items():
        boxes[name] = outbox.ReceiverOutbox(name, receiver)
    for key, notice in notices.items():
        if box := boxes.get(key.partition("/")[0]):
            box.notices[notice.problem.id] = notice
    for key, mail in deferred.items():
        name, _, number = key.partition("/")
        queues.setdefault(name, deferrals.Queue()).mails[int(number)] = mail
    stored.is_loaded = True


async def _save(ctx: context.RequestContext) -> None:
    """Store the deferred e-mails before the notices that count them as sent."""
    stored, queues = ctx.component(_Stored), ctx.component(deferrals.Queues)
    boxes = {**stored.removed, **ctx.component(outbox.Outboxes)}
    notices = {f"{name}/{key}": one for name, box in boxes.items() for key, one in box.notices.items()}
    deferred = {f"{name}/{key}": one for name, queue in queues.items() for key, one in queue.mails.items()}
    destinations = {name: alert_destinations.describe(box.receiver) for name, box in boxes.items() if box.notices}
    await stored.deferred.save(ctx, deferred)
    await stored.destinations.save(ctx, {name: one for name, one in destinations.items() if one})
    await stored.notices.save(ctx, notices)


def _sync_receiver_outboxes(ctx: context.RequestContext) -> None:
    """Give each receiver of the document an outbox. The outbox of a removed receiver stays to resolve its alerts."""
    boxes, queues = ctx.component(outbox.Outboxes), ctx.component(deferrals.Queues)
    removed, listed = ctx.component(_Stored).removed, receivers.of_document(ctx.state.document)
    for name in boxes.keys() - listed.keys():
        box = boxes.pop(name)
        if destination := alert_destinations.describe(box.receiver):
            box.configure(destination.as_receiver())
            removed[name] = box
    for name in queues.keys() - listed.keys():
        del queues[name]
    for name, receiver in listed.items():
        if name not in boxes:
            boxes[name] = removed.pop(name, outbox.ReceiverOutbox(name, receiver))
        boxes[name].configure(receiver)
        queues.setdefault(name, deferrals.Queue())


def _update_notices(ctx: context.RequestContext) -> None:
    boxes, removed = ctx.component(outbox.Outboxes), ctx.component(_Stored).removed
    entries, wall = ctx.component(tracking.Tracker).register.entries, ctx.clock.wall()
    is_complete = not tracking.is_warming_up(ctx)
    given_up = {name: box.update_notices(entries, wall, is_complete=is_complete) for name, box in boxes.items()}
    for name, box in tuple(removed.items()):
        target = box.receiver.url, box.receiver.format  # a renamed receiver takes the alerts over
        successors = (one for one in boxes.values() if (one.receiver.url, one.receiver.format) == target)
        given_up[name] = box.resolve_all({key for one in successors for key in one.notices}, wall)
        if not box.notices:
            del removed[name]
    for name, count in given_up.items():
        if count:
            _LOG.warning("gave up undelivered notifications", receiver=name, problems=count)
    for name, queue in ctx.component(deferrals.Queues).items():
        _log_delivery_failure(boxes[name], queue.prune(boxes[name].receiver.to, wall))


def _log_delivery_failure(box: outbox.ReceiverOutbox, cause: str) -> None:
    if cause:
        _LOG.warning("could not deliver a notification", receiver=box.name, reason=cause)
        box.failure = cause


async def _deliver(ctx: context.RequestContext, box: outbox.ReceiverOutbox, message: outbox.Message) -> None:
    receiver, is_removed = box.receiver, box.name in ctx.component(_Stored).removed
    encode = _encoder(ctx, box.name, receiver, _explain_removal(message) if is_removed else message)
    queue = ctx.component(deferrals.Queues).get(box.name)
    if queue is not None and receiver.is_mail and message.group != outbox.HEARTBEAT:
        waiting = queue.waiting_addresses(message.group)
        addresses = tuple(one for one in receiver.to if one not in waiting)
        result = await _send(ctx, msgspec.structs.replace(receiver, to=addresses), encode)
        if result.is_processed:
            mail = deferrals.DeferredMail(message.group, encode(), receiver.to, ctx.clock.wall())
            result = queue.add(mail, addresses, result, ctx.clock.monotonic())
    else:
        result = await _send(ctx, receiver, encode)
    if result.cause and result.cause != box.failure:
        _LOG.warning("could not deliver a notification", receiver=box.name, reason=result.cause)
    box.record(message, result, ctx.clock.monotonic())


async def _retry_deferred_mail(
    ctx: context.RequestContext,
    box: outbox.ReceiverOutbox,
    queue: deferrals.Queue,
    mail: deferrals.DeferredMail,
) -> None:
    result = await _send(ctx, msgspec.structs.replace(box.receiver, to=mail.to), lambda: mail.body)
    _log_delivery_failure(box, queue.record(mail, result, ctx.clock.monotonic()))


def _explain_removal(message: outbox.Message) -> outbox.Message:
    replace = msgspec.structs.replace
    notices = (
        replace(one, problem=replace(one.problem, cause=outbox.REMOVED)) if one.is_resolved else one
        for one in message.notices
    )
    return replace(message, notices=tuple(notices))


def _encoder(
    ctx: context.RequestContext, name: str, receiver: receivers.Receiver, message: outbox.Message
) -> Callable[[], bytes]:
    """Return a function that encodes a message once, so that `_send` can report a failure to encode it."""
    return functools.cache(
        lambda: formats.encode(name, receiver, ctx.deps.cluster, message, _web_url(ctx, receiver), ctx.clock.wall())
    )


async def _send(
    ctx: context.RequestContext, receiver: receivers.Receiver, encode: Callable[[], bytes]
) -> outbox.Result:
    try:
        url = receiver.url if isinstance(receiver.url, str) else await _secret_url(ctx, receiver.secret)
        if fault := receivers.invalid_url_reason(url, is_mail=receiver.is_mail):
            return outbox.Result(f"its URL {fault}")
        # Only a coordinator with a receiver needs the formats, whose libraries take long enough to delay heartbeats.
        await anyio.to_thread.run_sync(importlib.import_module, "coordinator.status.problems.formats")
        result = await _transmit(url, encode(), receiver, ctx.clock.wall())
        format_advice = receivers.suggest_format(url, receiver) if result.is_rejected else ""
        if result.cause and (advice := format_advice or receivers.url_advice(url, receiver)):
            return msgspec.structs.replace(result, cause=f"{result.cause}; {advice}")
    except connections.UntrustedCertificateError as error:
        remedy = (
            "set `ca` or, without a password, `insecure_skip_verify`"
            if receiver.is_mail
            else "for a private CA, set `ca`"
        )
        return outbox.Result(f"its certificate is not trusted: {error.cause}; {remedy}")
    except connections.ServiceRequestError as error:
        return outbox.Result(error.cause)
    except errors.TiercastError as error:
        return outbox.Result(error.message)
    except Exception as error:  # noqa: BLE001 it must not stop the coordinator, and its text may quote the URL
        return outbox.Result(f"the coordinator had an internal error ({type(error).__name__})")
    return result


async def _transmit(url: str, body: bytes, receiver: receivers.Receiver, wall: float) -> outbox.Result:
    """Send a body. Each client is first imported in a thread, because that takes long enough to delay heartbeats."""
    if receiver.is_mail:
        await anyio.to_thread.run_sync(importlib.import_module, "coordinator.status.problems.mailing")
        from coordinator.status.problems import mailing  # noqa: PLC0415 loaded on first use

        return await mailing.send(url, body, receiver) if receiver.to else outbox.DELIVERED
    await anyio.to_thread.run_sync(importlib.import_module, "coordinator.status.problems.posting")
    from coordinator.status.problems import posting  # noqa: PLC0415 loaded on first use

    return await posting.send(url, body, receiver, wall)


def _web_url(ctx: context.RequestContext, receiver: receivers.Receiver) -> str:
    """Return the address of the web UI, or an empty string if no web role has an address that others can use."""
    endpoints = admin_access.endpoints(ctx.state.expanded)
    urls = (one.url for one in endpoints if one.address != expansion.ANY_ADDRESS)
    return receiver.web_url.rstrip("/") or next(urls, "")


async def _secret_url(ctx: context.RequestContext, name: str) -> str:
    secret = await records.get(ctx, name)
    version = secret and versions.effective_version(secret, revisions.active_pins(ctx).get(name))
    if not version or (payload := await records.read_decrypted_payload(ctx, version.pin)) is None:
        raise errors.NotFoundError(f"the secret {name} with its URL does not exist")
    return secret_values.value_of(payload).decode("utf-8-sig", errors="replace").strip()


async def send_test_message(
    ctx: context.RequestContext, caller: context.Caller, request: problems.TestReceiver
) -> problems.Tested:
    """Send a test message, and resolve the alert that it opens. Raises `NotFoundError` if the active document has no
    such receiver.
    """
    name, known = request.receiver, receivers.of_document(ctx.state.document)
    if name not in known:
        hint = findings.suggest(name[:64], known, "add the receiver to the section `notify` of the document")
        raise errors.NotFoundError(f"there is no receiver {name[:64]}", hint=hint)
    async with ctx.write_lock:
        await ctx.commit(context.Change((), ctx.state, caller=caller, detail=f"receiver {name}"))
    wall, cause = ctx.clock.wall(), f"{caller.name} has run `tiercast notify test {name}`"
    summary = "this is a test of Tiercast's notifications"
    message = outbox.announcement(f"{wall:.3f}", outbox.TEST, summary, cause, wall)
    failure = f"it did not respond within {TEST_S:g} s; a real notification waits longer"
    with anyio.move_on_after(TEST_S):
        failure = (await _send(ctx, known[name], _encoder(ctx, name, known[name], message))).cause
    if not failure and known[name].format == "alertmanager":  # Alertmanager's API gets the end with the alert
        ended = msgspec.structs.replace(message.notices[0], is_sent=True, ended=ctx.clock.wall())
        encode = _encoder(ctx, name, known[name], outbox.Message(message.group, (ended,)))
        result = await _send(ctx, known[name], encode)
        failure = result.cause and f"the test alert was delivered, but its end was not: {result.cause}"
    if not failure and (box := ctx.component(outbox.Outboxes).get(name)):
        box.forget_failures()
    return problems.Tested(name, not failure, failure)
