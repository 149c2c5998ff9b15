"""Finds the store members that have not joined the store, or whose contents differ."""

from collections.abc import Iterator

from coordinator.request import context
from coordinator.servers.members import prepare
from coordinator.status.problems import of_system
from coordinator.store import port
from tiercast.api import problems


def find_problems(ctx: context.RequestContext, store: port.StoreStatus | None) -> Iterator[problems.OpenProblem]:
    """Yield the problems. `store` is the store's last known status."""
    for server, reason in ctx.component(prepare.MissingMembers).items():
        summary, command = f"{server} has not joined the store", f"tiercast roles --on {server}"
        yield problems.OpenProblem(
            f"{problems.STORE}/join/{server}", problems.STORE, problems.WARNING, summary, reason, command
        )
    members = () if store is None else store.members
    if not (differing := [of_system.member_server(ctx, one) or one.member for one in members if one.differs]):
        return
    servers = ", ".join(differing)
    if len(differing) == len(members):
        summary = f"the store's contents differ between {servers}"
        cause = "no majority agrees, so create a backup, and then recover the store on the member that you trust"
    else:
        summary = f"the store's contents on {servers} differ from the majority's"
        cause = f"stop the server on {differing[0]}, run `tiercast store rejoin` there, and start it again"
    yield problems.OpenProblem(
        f"{problems.STORE}/contents", problems.STORE, problems.CRITICAL, summary, cause, "tiercast store status"
    )
