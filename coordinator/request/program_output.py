"""Removes the output of supervised programs from API responses if the caller may not read logs.

Program output appears in the recorded exits of a role, and at the end of status texts such as `exited with status
1; its log ends with: ...`. Existing releases mark the output only with these introductory phrases, so the phrases
are part of the protocol and must not change.
"""

import re
from typing import cast

import msgspec

from coordinator.request import context, permissions
from tiercast import errors
from tiercast.api import base, routes

_INTRODUCTION = (
    r"; its log ends with: |; it reports: "
    r"|((?:with status \d+|by signal \w+|not ours to read\)|within [\d.]+ s)): "
)
_OUTPUT = re.compile(rf"(?:{_INTRODUCTION}).*", re.DOTALL)
_ANY_OUTPUT = re.compile(rf'{_INTRODUCTION}|"said":\["'.encode())
_STATUS_FIELDS = frozenset(
    {"reason", "detail", "waits", "message", "problem", "cause", "postponed", "waits_for", "notes"}
)


def is_hidden(ctx: context.RequestContext, caller: context.Caller) -> bool:
    """Return whether program output is hidden from the caller, which is the case unless the caller may read logs."""
    try:
        permissions.check(caller.person, routes.BY_VERB[base.Verb.LOG], ctx.master_domain)
    except errors.NotAllowedError:
        return True
    return False


def visible_part[Value](ctx: context.RequestContext, caller: context.Caller, response: Value) -> Value:
    """Return the response unchanged if the caller may read logs, and without program output otherwise."""
    # Searching the encoded response is much faster than visiting the status of thousands of servers.
    if is_hidden(ctx, caller) and _ANY_OUTPUT.search(msgspec.json.encode(response)):
        return cast("Value", without_output(response))
    return response


def without_output(value: object, field: str = "") -> object:
    """Return a copy of a response, or of its field `field`, without program output."""
    if field == "said":
        return ()
    if isinstance(value, str):
        return _OUTPUT.sub(r"\1", value) if field in _STATUS_FIELDS else value
    if isinstance(value, tuple):
        return tuple(without_output(item, field) for item in value)
    if isinstance(value, msgspec.Struct):
        fields = {name: without_output(getattr(value, name), name) for name in value.__struct_fields__}
        return msgspec.structs.replace(value, **fields)
    return value
