"""Signs, stores and publishes membership records (admissions). This is the last step of every change to a
server's membership.
"""

import msgspec

from coordinator.request import context
from coordinator.state import keys
from coordinator.store import commands
from tiercast import errors
from tiercast_core import names
from tiercast_core.document import topology
from tiercast_core.propagation import mirror
from tiercast_core.propagation.protocol import objects


def name_taken_error(name: names.ServerName, ctx: context.RequestContext | None = None) -> errors.ConflictError:
    removal = f"remove the existing server first with `tiercast server expel {name}`"
    hint = f"choose another name, or {(ctx and replacement_advice(ctx, name)) or removal}"
    if ctx is not None and name not in ctx.state.expanded.document.servers:
        hint = f"{name} is unassigned, and can be given roles without joining again; for another machine, {hint}"
    return errors.ConflictError(f"a server named {name} already exists", hint=hint)


def replacement_advice(ctx: context.RequestContext, name: names.ServerName) -> str:
    """Return how to replace a server's machine if the server runs one of several coordinators, or an empty string."""
    coordinators = {one.server for one in topology.master_site_coordinators(ctx.state.expanded)}
    is_replaceable = name in coordinators and len(coordinators) > 1
    return f"replace its machine with `tiercast token create --server {name} --replace`" if is_replaceable else ""


def sign_all(
    ctx: context.RequestContext, admissions: tuple[objects.Admission, ...]
) -> tuple[mirror.SignedAdmission, ...]:
    return tuple(
        mirror.SignedAdmission(ctx.sign(objects.Kind.ADMISSION, admission), admission) for admission in admissions
    )


def put_operations(seats: tuple[mirror.SignedAdmission, ...]) -> tuple[commands.Put, ...]:
    return tuple(commands.put(keys.admission(admission.content.server_id), admission.raw) for admission in seats)


def change(
    ctx: context.RequestContext,
    admissions: tuple[objects.Admission, ...],
    caller: context.Caller | None = None,
    detail: str = "",
) -> context.Change:
    """Build a change that stores only these membership records. Hold `ctx.write_lock` until the change is
    committed.
    """
    signed_admissions = sign_all(ctx, admissions)
    new_state = msgspec.structs.replace(ctx.state, content=ctx.state.content.with_objects(signed_admissions))
    return context.Change(put_operations(signed_admissions), new_state, caller=caller, detail=detail, publish=True)
