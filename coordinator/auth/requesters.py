"""Remembers who has queued work, and finds that user's rights at the time when the work is released.

Queued work may outlive the token that requested it, because a login lasts only hours. The work ends with the
account, with a revoked API token, and with a single sign-on session that was ended before it expired.
"""

import math

import msgspec

from coordinator.auth import accounts, sso
from coordinator.store import port


class Requester(msgspec.Struct, frozen=True):
    """The account and the token with which work was queued."""

    domain: str
    name: str
    kind: accounts.Kind
    asked: float
    """When the work was queued, as Unix time. An account that was created later belongs to someone else."""
    token: str = ""
    expires: float = 0.0
    """When the token expires, as Unix time, or 0 if it never expires."""
    groups: tuple[str, ...] = ()


async def from_person(store: port.Store, person: accounts.Person, wall: float) -> Requester:
    """Describe the caller of a request, for storing with the work that the request queues."""
    record = await accounts.find_token(store, person.token)
    kind = accounts.Kind.FIRST if person.first else accounts.Kind.API if record is None else record.kind
    groups = () if record is None else record.groups
    return Requester(person.domain, person.name, kind, wall, person.token, person.expires, groups)


def from_name(author: str, master: str) -> Requester:
    """Describe the requester of work that was stored with the author's name only. The token of `server init` and a
    single sign-on user have no account that could be checked, so their work is trusted.
    """
    has_no_account = author == accounts.FIRST_NAME or author.startswith(sso.NAME_PREFIX)
    return Requester(master, author, accounts.Kind.FIRST if has_no_account else accounts.Kind.LOGIN, math.inf)


async def current_rights(store: port.Store, requester: Requester, wall: float) -> accounts.Person | None:
    """Return the requester with the rights that apply now, or None if the requester has lost access."""
    name, domain = requester.name, requester.domain
    if requester.kind is accounts.Kind.FIRST:  # every first login revokes this token
        return accounts.Person(name, accounts.Rank.ADMINISTRATOR, "", domain)
    token = await accounts.find_token(store, requester.token) if requester.token else None
    if token is not None and not token.is_expired(wall):
        return token.person
    if token is None and requester.kind is not accounts.Kind.LOGIN and wall < (requester.expires or math.inf):
        return None
    if requester.kind is accounts.Kind.SSO:
        settings = await sso.load(store)
        grant = None if settings is None else settings.grant(requester.groups)
        if grant is None:
            return None
        return accounts.Person(name, grant.rank, "", domain, grant.scopes, sites=grant.sites)
    account = await accounts.find(store, domain, name)
    if account is None or account.made > requester.asked:
        return None
    return accounts.Person(name, account.rank, "", domain, sites=account.sites)
