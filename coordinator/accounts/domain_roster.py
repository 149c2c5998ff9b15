"""Sends a domain centre (`dc` role) the list of domains and their accounts, without passwords or tokens.

The request needs no user token: the connection has authenticated the server, and the document must place the `dc`
role on that server. Nothing in the list grants access, because the coordinator checks every token itself.
"""

from coordinator.accounts import accounts as stored_accounts
from coordinator.accounts import domains as people_domains
from coordinator.auth import accounts
from coordinator.request import context
from tiercast import errors
from tiercast.api import people as api_people
from tiercast_core import names
from tiercast_core.document import core_params
from tiercast_core.propagation import operations
from tiercast_core.propagation.parent import children
from tiercast_core.propagation.protocol import messages

OVER = frozenset({messages.ChildKind.DC})
"""The kinds of connection on which this operation is accepted. The connection identifies the caller."""


async def roster(ctx: context.RequestContext, child: children.Child | None) -> api_people.Roster:
    """Return the domains and their accounts to a domain centre. Raises `NotAllowedError` unless the document places
    the calling `dc` role on the calling server, or any error of the store.
    """
    if child is None or child.hello.kind not in OVER:
        raise errors.NotAllowedError(
            "the caller is not a domain centre (dc role), so it may not request the list of accounts"
        )
    placed = ctx.state.expanded.roles.get(names.RoleName(child.hello.name))
    if placed is None or placed.server != child.admit.server or placed.type != core_params.DC:
        raise errors.NotAllowedError(f"the document does not place the calling dc role on {child.admit.server}")
    master = ctx.master_domain
    centre = accounts.Person(child.hello.name, accounts.Rank.VIEWER, "", master)
    caller = context.Caller(centre.name, child.peer, operations.ROSTER.name, "", centre)
    domains = await people_domains.list_domains(ctx, caller, api_people.ListDomains())
    everyone = await stored_accounts.list_accounts(ctx, caller, api_people.ListPeople())
    return api_people.Roster(ctx.clock.wall(), ctx.state.version, domains.domains, everyone.people)
