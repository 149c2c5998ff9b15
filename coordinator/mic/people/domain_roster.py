"""The roster for a domain centre, sent over its own link: the domains and their accounts; no password, no token.

No person's token is needed: the link has authenticated the server, and authorization requires that the document
places this dc role there. Law: nothing in it grants access; MIC checks every token itself.
"""

from coordinator import errors, names
from coordinator.apitypes import people as apitypes_people
from coordinator.config import core_params
from coordinator.domains import accounts
from coordinator.mic.people import accounts as keeping
from coordinator.mic.people import domains as people_domains
from coordinator.mic.request import context
from coordinator.propagation.parent import children
from coordinator.propagation.protocol import messages

OVER = frozenset({messages.ChildKind.DC})
"""Links on which the verb is accepted; the link identifies the caller."""


async def roster(ctx: context.RequestContext, child: children.Child | None) -> apitypes_people.Roster:
    """Raises `NotAllowedError`, and what the store raises."""
    if child is None or child.hello.kind not in OVER:
        raise errors.NotAllowedError(f"{apitypes_people.ROSTER} is asked by a dc role alone")
    placed = ctx.state.expanded.roles.get(names.RoleName(child.hello.name))
    if placed is None or placed.server != child.admit.server or placed.type != core_params.DC:
        raise errors.NotAllowedError(f"the document places no such dc role on {child.admit.server}")
    master = ctx.master_domain
    centre = accounts.Person(child.hello.name, accounts.Rank.VIEWER, "", master)
    caller = context.Caller(centre.name, child.peer, apitypes_people.ROSTER, "", centre)
    domains = await people_domains.listed(ctx, caller, apitypes_people.ListDomains())
    everyone = await keeping.listed(ctx, caller, apitypes_people.ListPeople())
    return apitypes_people.Roster(ctx.clock.wall(), ctx.state.version, domains.domains, everyone.people)
