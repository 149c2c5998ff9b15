"""Defines the stored settings of single sign-on, and decides which rights a user's groups grant.

A user of the identity provider has no account. The user's sessions are tokens whose name starts with
`NAME_PREFIX`. The name of an account cannot contain a colon, so such a user is never mistaken for an account.
"""

import functools
from collections.abc import Collection

import msgspec

from coordinator.auth import accounts, scopes
from coordinator.store import port
from tiercast.common import limits

SETTINGS = b"/private/sso/settings"
NAME_PREFIX = "sso:"


class Grant(msgspec.Struct, frozen=True):
    """The rights that a group grants: an access role, optionally limited to certain sites and token scopes."""

    rank: accounts.Rank
    sites: accounts.Sites | None = None
    scopes: accounts.Scopes = ()


class Settings(msgspec.Struct, frozen=True):
    """The identity provider and the group mappings. `tiercast.api.sso.Configure` describes the fields."""

    issuer: str = ""
    client_id: str = ""
    secret_name: str = ""
    ca_pem: str = ""
    proxy: str = ""
    web_urls: tuple[str, ...] = ()
    oidc_scopes: tuple[str, ...] = ("email", "profile")
    username_claim: str = "email"
    groups_claim: str = "groups"
    display_name: str = ""
    session_ttl_s: float = limits.LOGIN_TTL_S
    groups: dict[str, Grant] = {}

    @property
    def identity_settings(self) -> tuple[str, ...]:
        """The settings that determine a user's identity. If one of these settings changes, all single sign-on
        sessions end, and so do the logins that are in progress.
        """
        return self.issuer, self.client_id, self.username_claim, self.groups_claim

    def grant(self, groups: Collection[str]) -> Grant | None:
        """Return the rights of a user who is a member of these groups, or None if none of the groups is mapped to
        an access role.

        The user gets the highest access role among the groups. If several groups have that access role, their site
        limits and scopes are combined in the order of the groups' names. A group with a lower access role still adds
        its `deploy` scopes, unless a site limit is involved.
        """
        grants = [self.groups[group] for group in sorted(groups) if group in self.groups]
        if not grants:
            return None
        highest = max(grant.rank for grant in grants)
        result = functools.reduce(_combine, (grant for grant in grants if grant.rank is highest))
        lower = (one for grant in grants if grant.rank < highest and grant.sites is None for one in grant.scopes)
        deploying = tuple(scope for scope in lower if scope.area == scopes.DEPLOY)
        return _combine(result, Grant(highest, None, deploying)) if deploying and result.sites is None else result


def _combine(first: Grant, second: Grant) -> Grant:
    """Combine the rights of two groups that have the same access role.

    A token has only one site limit and one list of scopes. If the groups differ in both, a combined token would
    grant too much: one group's scopes would apply at the other group's sites. In that case, only the rights of the
    first group apply, unless the second has no scopes and covers the sites of the first.
    """
    if _covers(first, second):
        return first
    if _covers(second, first):
        return second
    if first.sites == second.sites:
        return Grant(first.rank, first.sites, scopes.union(first.scopes, second.scopes))
    if set(first.scopes) == set(second.scopes) and first.sites is not None and second.sites is not None:
        return Grant(first.rank, first.sites.union(second.sites), first.scopes)
    return second if second.sites is None and scopes.has_all_role_rights(second.scopes) else first


def _covers(wide: Grant, narrow: Grant) -> bool:
    is_administrator = wide.rank is accounts.Rank.ADMINISTRATOR
    return wide.sites in {None, narrow.sites} and scopes.is_subset(
        narrow.scopes, wide.scopes, is_administrator=is_administrator
    )


STORED = msgspec.msgpack.Decoder(Settings)


async def load(store: port.Store) -> Settings | None:
    """Return the stored single sign-on settings, or None if single sign-on is off."""
    item = await store.get(SETTINGS)
    return None if item is None else STORED.decode(item.value)
