"""Checks permissions by API operation, account and kind of connection. The default is to deny.

A request is allowed only if the account's role, the account's domain and the token's scopes all permit it.
`tiercast.api.routes` lists the requirements of each operation. Three checks are left to the request handlers:

- If users of other domains may call an operation, its handler must limit the response to the caller's domain.
- The handler of an operation on keys must check the key prefixes of the token's scopes.
- `mic.deploy_scope` checks the content of a request that only the scope `deploy:NAME` allows.
"""

import enum
import functools
from collections.abc import Mapping

from coordinator.auth import accounts, scopes
from coordinator.request import deploy_rules
from tiercast import errors
from tiercast.api import base, routes
from tiercast_core.propagation import operations
from tiercast_core.propagation.parent import requests
from tiercast_core.propagation.protocol import join_messages, messages

_WEB = frozenset({messages.ChildKind.WS})
_FROM_SERVERS = frozenset({messages.ChildKind.WS, messages.ChildKind.IC, messages.ChildKind.SHELL})


def minimum_rank(route: routes.Route) -> accounts.Rank | None:
    """Return the least privileged user role that may call an API operation, or None if the operation needs no
    token.
    """
    return None if route.permission is routes.Permission.ANYONE else accounts.rank(route.permission)


def accepted_connections(route: routes.Route) -> frozenset[messages.ChildKind]:
    """Return the kinds of connection on which an API operation is accepted."""
    return _FROM_SERVERS if route.from_servers else _WEB


JOIN_ENDPOINT = "door"
"""The connection kind of a machine that has no identity yet and connects directly to the coordinator's port."""


class SignedOperation(enum.StrEnum):
    """The operations that are authenticated by a signature or proof in the request instead of by a token.
    `PROVEN` lists their permissions.
    """

    JOIN = join_messages.JOIN
    INSTALL = join_messages.INSTALL
    LEAVE = join_messages.LEAVE
    RENEW = requests.RENEW
    SECRET = requests.SECRET
    SITE_REVISION = operations.SITE_REVISION.name


_P = SignedOperation

PROVEN: Mapping[SignedOperation, frozenset[str]] = {
    _P.JOIN: frozenset({JOIN_ENDPOINT, messages.ChildKind.IC, messages.ChildKind.SHELL}),
    _P.INSTALL: frozenset({JOIN_ENDPOINT, messages.ChildKind.IC}),
    _P.LEAVE: frozenset({messages.ChildKind.IC, messages.ChildKind.SHELL}),
    _P.RENEW: frozenset({messages.ChildKind.IC, messages.ChildKind.SHELL}),
    _P.SECRET: frozenset({messages.ChildKind.IC, messages.ChildKind.SHELL}),
    _P.SITE_REVISION: frozenset({messages.ChildKind.IC, messages.ChildKind.SHELL}),
}
"""For each operation that needs no token because it carries its own proof, the kinds of connection on which it is
accepted.
"""


def find_signed_operation(verb: str, over: str | None) -> SignedOperation | None:
    """Look up an API operation that is authenticated by a signature or proof in the request instead of by a token.
    Return None for any other operation.

    Raises `NotAllowedError` if the request arrived on the wrong kind of connection.
    """
    if verb not in PROVEN:
        return None
    known = SignedOperation(verb)
    if over not in PROVEN[known]:
        raise errors.NotAllowedError(f"this operation is not allowed over a connection of type {over or 'unknown'}")
    return known


@functools.cache  # only the few valid arguments are kept
def route(verb: str, link: str | None) -> routes.Route:
    """Look up the route of an API operation. `link` is the kind of connection on which the request arrived. Raises
    `NotFoundError` for an unknown operation, and `NotAllowedError` if the operation is not allowed on that kind of
    connection.
    """
    try:
        route = routes.BY_VERB[base.Verb(verb)]
    except ValueError:
        raise errors.NotFoundError(f"no such verb: {verb[:64]!r}") from None  # web roles look for these words
    if link not in accepted_connections(route):
        raise errors.NotAllowedError(f"this operation is not allowed over a connection of type {link or 'none'}")
    return route


def area(verb: str) -> str:
    """Return the part of an API operation's name before the dot, such as `kv`. A token's scopes grant access by
    this area.
    """
    return verb.partition(".")[0]


AREAS = scopes.KEYED | {scopes.DEPLOY, scopes.SCHEMA} | {area(verb) for verb in base.Verb}
"""All areas of the API that a token's scope may name. An area is the part of an operation's name before the dot."""


_V = base.Verb
AT_SITES = frozenset(
    {
        *(_V.STATUS, _V.DESCRIBE, _V.ROLE, _V.SERVERS, _V.NODES, _V.ROLES, _V.LOG, _V.RESTART),
        *(
            _V.JOBS,
            _V.SERVICES,
            _V.JOB_START,
            _V.JOB_RESULTS,
            _V.WHOAMI,
            _V.LOGOUT,
            _V.PERSON_PASSWORD,
            _V.TOKEN_RENEW,
        ),
        *(_V.JOB_CANCEL, _V.JOB_HISTORY, _V.KV_GET, _V.KV_BROWSE, _V.KV_WATCH, _V.KV_ENDPOINTS),
        *(_V.EXEC_TARGETS, _V.EXEC_START, _V.EXEC_OPEN, _V.EXEC_READ, _V.EXEC_INPUT),
        *(_V.EXEC_PUT, _V.EXEC_CONNECT, _V.EXEC_SEND),
    }
)
"""The operations that an account may use if it is limited to sites. Their handlers apply `visibility.sites`."""


def allows(person: accounts.Person, request: routes.Route, master: str) -> bool:
    """Return whether the account may make the request."""
    try:
        check(person, request, master)
    except errors.NotAllowedError:
        return False
    return True


def may_try_as_team(person: accounts.Person, request: routes.Route) -> bool:
    """Return whether a scope `deploy:NAME` of the account allows some requests of this operation."""
    return (
        request.verb in deploy_rules.OPERATIONS
        and not person.is_demoted
        and bool(scopes.deployed_applications(person.scopes))
    )


def check(person: accounts.Person, request: routes.Route, master: str, *, admits_teams: bool = False) -> None:
    """Raise `NotAllowedError` unless the account may make the request. `master` is the name of the master domain.

    With `admits_teams`, the scope `deploy:NAME` counts too, and the caller must check what the request acts on.
    """
    verb, needed = request.verb, minimum_rank(request)
    if needed is None:
        return
    if not request.other_domains and person.domain != master:
        raise errors.NotAllowedError(
            f"only users of the master domain {master} may use this operation, but you belong to {person.domain}",
            hint=f"ask an administrator of {master}",
        )
    if person.sites is not None and verb not in AT_SITES:
        raise errors.NotAllowedError(
            f"your account is limited to the sites {person.sites}, where it can only see the status, "
            "read logs, restart roles and run jobs",
            hint="use an account without a site limit, or ask an administrator",
        )
    if admits_teams and may_try_as_team(person, request):
        return
    try:
        _check_role_and_scopes(person, request, needed)
    except errors.NotAllowedError as error:
        if not person.is_demoted and (deployed := scopes.deployed_applications(person.scopes)):
            raise deploy_rules.refusal(deployed, error.message) from None
        raise


def _check_role_and_scopes(person: accounts.Person, request: routes.Route, needed: accounts.Rank) -> None:
    verb = request.verb
    is_named = any(scope.area == area(verb) and (scope.writes or not request.mutates) for scope in person.scopes)
    is_granted = request.granted_by_scope and not person.is_demoted and is_named
    if person.rank < needed and not is_granted and request.granted_by_scope:
        raise errors.NotAllowedError(
            f"this operation requires the role {needed.label} or a token with the scope {area(verb)}, but your role "
            f"is {person.rank.label}",
            hint=(
                f"an administrator can create such a token with `tiercast admin token create NAME --scope {area(verb)}`"
            ),
        )
    if person.rank < needed and not is_granted:
        raise errors.NotAllowedError(
            f"this operation requires the role {needed.label}, but your role is {person.rank.label}",
            hint="ask an administrator of the master domain",
        )
    if (
        person.scopes
        and not request.any_scope
        and not scopes.can_access(person.scopes, area(verb), writes=request.mutates)
    ):
        granted = ", ".join(map(str, person.scopes))
        wanted = scopes.Scope(area(verb), writes=request.mutates)
        raise errors.NotAllowedError(
            f"this operation requires the scope {wanted}, but the token only has {granted}",
            hint="use another token, or create one with that scope",
        )
