"""Describes what happened to a role between two revisions, from two observations of the running programs."""

from bench.demo import documents, observe
from bench.demo.observe import UnseenError


def fate(
    role: str,
    old: documents.Program | None,
    new: documents.Program,
    before: observe.Process | None,
    now: observe.Process,
) -> str:
    """Return a sentence that describes what happened to the role, or an empty string if no change was expected
    and none happened. Raises `UnseenError` if the role did not behave as expected.
    """
    if old is None or before is None:
        return f"{role} started on {new.server}, pid {now.pid}"
    if (old.server, old.port) == (new.server, new.port):
        return _stayed(role, before, now, changed=old != new)
    if now == before:
        raise UnseenError(f"{role} should have restarted, but still has pid {before.pid}")
    if observe.answers(observe.endpoint(old)):
        raise UnseenError(f"{role} still responds at its old address ({old.server}:{old.port})")
    if old.server != new.server:
        return f"{role} moved from {old.server} to {new.server}, pid {before.pid} -> {now.pid}"
    return f"{role} restarted for port {old.port} -> {new.port}, pid {before.pid} -> {now.pid}"


def _stayed(role: str, before: observe.Process, now: observe.Process, *, changed: bool) -> str:
    if now != before:
        raise UnseenError(f"{role} should not have restarted, but its pid changed from {before.pid} to {now.pid}")
    return f"{role} was reloaded in place and still has pid {now.pid}" if changed else ""
