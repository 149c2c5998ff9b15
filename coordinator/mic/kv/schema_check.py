"""Checks keys against their schemas without writing them. No stored value is read."""

import anyio.lowlevel
import msgspec

from coordinator.mic.keyspace import key_access, schema_problems
from coordinator.mic.kv import operations
from coordinator.mic.request import context
from tiercast import errors
from tiercast.api import kv
from tiercast.common import limits


async def check(ctx: context.RequestContext, caller: context.Caller, request: kv.Check) -> kv.Checked:
    """Return the problems of a folder's keys. Raises `NotAllowedError` unless the caller may read the folder."""
    access = operations.Access(ctx, caller)
    prefix = access.prefix(request.prefix, "", writes=False)
    if not prefix.endswith(b"/"):
        raise errors.UsageError("the prefix must end with a slash")
    if len(request.values) > limits.KV_CHECKED_KEYS:
        raise errors.TooLargeError(f"too many keys to check: {len(request.values)} (limit {limits.KV_CHECKED_KEYS})")
    access.charge(len(request.values))
    access.space.follow_document()
    schemas = access.space.schemas
    values = {key_access.full_prefix(prefix + name.encode()): text.encode() for name, text in request.values.items()}
    problems = await schema_problems.find(schemas, ((key, value, 0) for key, value in values.items()))
    for own in () if problems or request.partial else schemas.prefixes:
        folder = max(own, prefix, key=len)
        inside = {key: value for key, value in values.items() if key.startswith(own)}
        if inside or prefix.startswith(own):
            problems += schemas.folder(own).problems_across_keys(folder, inside)
            await anyio.lowlevel.checkpoint()
    return kv.Checked(problems=tuple(kv.SchemaProblem(key=key, message=message) for key, message in problems))


async def list_schemas(
    ctx: context.RequestContext, caller: context.Caller, request: kv.ReadSchemas
) -> kv.FolderSchemas:
    """Return the schemas at, above and below a prefix. Raises `NotAllowedError` unless the caller may read it."""
    access = operations.Access(ctx, caller)
    key = access.prefix(request.key, "", writes=False)
    access.space.follow_document()
    schemas = access.space.schemas
    return kv.FolderSchemas(
        schemas=tuple(
            kv.FolderSchema(prefix=prefix.decode(), text=msgspec.json.encode(schemas.written(prefix)).decode())
            for prefix in schemas.prefixes
            if key.startswith(prefix) or prefix.startswith(key)
        )
    )
