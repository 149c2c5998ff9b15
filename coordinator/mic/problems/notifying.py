"""Reports the open problems to the receivers in the active document, and handles `tiercast notify test`.

A notice is stored before its message is sent, and is marked afterwards. After a failover, a message can therefore be
sent twice, but it is not lost. Each delivery has a task of its own, so a slow receiver delays nothing else.
"""

import importlib

import anyio.abc
import anyio.to_thread
import msgspec

from coordinator import errors
from coordinator.apitypes import problems
from coordinator.config import admin_access, expansion, findings, receivers
from coordinator.host import logs
from coordinator.mic.external import connections
from coordinator.mic.problems import formats, outbox, saving, tracking
from coordinator.mic.request import context
from coordinator.mic.secrets import records, revisions, versions
from coordinator.trust import secret_values

PREFIX = b"/private/notices/"

_LOG = logs.Log("mic")


class _Stored:
    """The notices in the store, keyed by `RECEIVER/PROBLEM`."""

    def __init__(self) -> None:
        self.records = saving.Records(PREFIX, outbox.Notice)
        self.is_loaded = False


async def reconcile(tasks: anyio.abc.TaskGroup, ctx: context.RequestContext) -> float:
    """Update the list of problems, start the deliveries that are due, and return the seconds until the next pass."""
    delay_s = await tracking.reconcile(ctx)
    stored, boxes = ctx.component(_Stored), ctx.component(outbox.Outboxes)
    loaded = {} if stored.is_loaded else await stored.records.load(ctx)
    stored.is_loaded, wanted = True, receivers.of(ctx.state.document)
    for name in boxes.keys() - wanted.keys():
        del boxes[name]
    for name, receiver in wanted.items():
        boxes.setdefault(name, outbox.Outbox(name, receiver)).configure(receiver)
    for key, notice in loaded.items():
        if box := boxes.get(key.partition("/")[0]):
            box.notices[notice.problem.id] = notice
    entries, wall, messages = ctx.component(tracking.Tracker).register.entries, ctx.clock.wall(), []
    for box in boxes.values():
        if given_up := box.follow(entries, wall, is_complete=not tracking.is_warming_up(ctx)):
            _LOG.warning("gave up undelivered notifications", receiver=box.name, problems=given_up)
        if message := box.next_message(wall, ctx.clock.monotonic()):
            messages.append((box, message))
    await stored.records.save(
        ctx, {f"{box.name}/{key}": notice for box in boxes.values() for key, notice in box.notices.items()}
    )
    for box, message in messages:
        tasks.start_soon(_deliver, ctx, box, message)
    return delay_s


async def _deliver(ctx: context.RequestContext, box: outbox.Outbox, message: outbox.Message) -> None:
    result = await _send(ctx, box.name, box.receiver, message)
    if result.cause and result.cause != box.failure:
        _LOG.warning("could not deliver a notification", receiver=box.name, reason=result.cause)
    box.record(message, result, ctx.clock.monotonic())


async def _send(
    ctx: context.RequestContext, name: str, receiver: receivers.Receiver, message: outbox.Message
) -> outbox.Result:
    try:
        url = receiver.url if isinstance(receiver.url, str) else await _secret_url(ctx, receiver.secret)
        if fault := receivers.url_fault(url, is_mail=receiver.is_mail):
            return outbox.Result(f"its URL {fault}")
        wall = ctx.clock.wall()
        body = formats.encode(name, receiver, ctx.deps.cluster, message, _web_url(ctx, receiver), wall)
        result = await _transmit(url, body, receiver, wall)
        if result.is_rejected and (advice := receivers.format_advice(url, receiver)):
            return msgspec.structs.replace(result, cause=f"{result.cause}; {advice}")
    except connections.UntrustedError as error:
        return outbox.Result(f"its certificate is not trusted: {error.cause}; for a private CA, set `ca`")
    except connections.FailedError as error:
        return outbox.Result(error.cause)
    except errors.TiercastError as error:
        return outbox.Result(error.message)
    except Exception as error:  # noqa: BLE001 it must not stop the coordinator, and its text may quote the URL
        return outbox.Result(f"the coordinator had an internal error ({type(error).__name__})")
    return result


async def _transmit(url: str, body: bytes, receiver: receivers.Receiver, wall: float) -> outbox.Result:
    """Send a body. Each client is first imported in a thread, because that takes long enough to delay heartbeats."""
    if receiver.is_mail:
        await anyio.to_thread.run_sync(importlib.import_module, "coordinator.mic.problems.mailing")
        from coordinator.mic.problems import mailing  # noqa: PLC0415 loaded on first use

        return await mailing.send(url, body, receiver)
    await anyio.to_thread.run_sync(importlib.import_module, "coordinator.mic.problems.posting")
    from coordinator.mic.problems import posting  # noqa: PLC0415 loaded on first use

    return await posting.send(url, body, receiver, wall)


def _web_url(ctx: context.RequestContext, receiver: receivers.Receiver) -> str:
    """Return the address of the web UI, or an empty string if no web role has an address that others can use."""
    endpoints = admin_access.ways(ctx.state.expanded)
    urls = (one.url for one in endpoints if one.address != expansion.ANY_ADDRESS)
    return receiver.web_url.rstrip("/") or next(urls, "")


async def _secret_url(ctx: context.RequestContext, name: str) -> str:
    secret = await records.get(ctx, name)
    version = secret and versions.current_of(secret, revisions.active_pins(ctx).get(name))
    if not version or (payload := await records.payload(ctx, version.pin)) is None:
        raise errors.NotFoundError(f"the secret {name} with its URL does not exist")
    return secret_values.value_of(payload).decode("utf-8-sig", errors="replace").strip()


async def test(
    ctx: context.RequestContext, caller: context.Caller, request: problems.TestReceiver
) -> problems.Tested:
    """Send a trial message, and resolve the alert that it opens. Raises `NotFoundError` if the active document has no
    such receiver.
    """
    name, known = request.receiver, receivers.of(ctx.state.document)
    if name not in known:
        hint = findings.near(name[:64], known, "add the receiver to the section `notify` of the document")
        raise errors.NotFoundError(f"there is no receiver {name[:64]}", hint=hint)
    async with ctx.write_lock:
        await ctx.commit(context.Change((), ctx.state, caller=caller, detail=f"receiver {name}"))
    wall, cause = ctx.clock.wall(), f"{caller.name} has run `tiercast notify test {name}`"
    summary = "this is a test of Tiercast's notifications"
    message = outbox.announcement(f"{wall:.3f}", outbox.TEST, summary, cause, wall)
    failure = (await _send(ctx, name, known[name], message)).cause
    if not failure and known[name].format == "alertmanager":  # Alertmanager's API gets the end with the alert
        ended = msgspec.structs.replace(message.notices[0], is_sent=True, ended=ctx.clock.wall())
        result = await _send(ctx, name, known[name], outbox.Message(message.group, (ended,)))
        failure = result.cause and f"the test alert was delivered, but its end was not: {result.cause}"
    if not failure and (box := ctx.component(outbox.Outboxes).get(name)):
        box.forget_failures()
    return problems.Tested(name, not failure, failure)
