"""Authorizes the requests that only the scope `deploy:NAME` allows, by the rules in `request.deploy_rules`.

Invariant: such a request is checked when it arrives, and again under the write lock before each of its commits. A grant
that is removed, or a role that moves to another application, therefore also stops the requests that are in progress.
"""

import functools
from collections.abc import Iterable, Sequence

import msgspec

from coordinator.auth import accounts, scopes, sso
from coordinator.programs import role_lookup
from coordinator.releases.revisions import active_grants, kept_source
from coordinator.request import context, deploy_rules, permissions
from coordinator.request.deploy_rules import Subject
from coordinator.secrets import access
from tiercast import errors
from tiercast.api import base, routes, stages
from tiercast.common import wording
from tiercast_core.document import applications, grants, standby

_SECRET_CHANGES = frozenset({base.Verb.SECRET_PUT, base.Verb.SECRET_ROTATE, base.Verb.SECRET_APPLY})
_SHOWN = 80


async def authorize(
    ctx: context.RequestContext, caller: context.Caller, route: routes.Route, request: msgspec.Struct
) -> context.Caller:
    """Return the caller for whom the handler acts. If the request needs the scope `deploy`, that caller is a viewer
    with `team` set. Raises `NotAllowedError` if the request exceeds the scope.
    """
    if not permissions.may_try_as_team(caller.person, route) or _is_allowed_otherwise(
        ctx, caller.person, route, request
    ):
        return caller
    check = functools.partial(_check, ctx, caller, route, request)
    viewer = msgspec.structs.replace(caller.person, rank=accounts.Rank.VIEWER)
    return msgspec.structs.replace(caller, person=viewer, team=context.Team(await check(), check))


def _is_allowed_otherwise(
    ctx: context.RequestContext, person: accounts.Person, route: routes.Route, request: msgspec.Struct
) -> bool:
    rule = deploy_rules.OPERATIONS[route.verb]
    secrets = deploy_rules.subjects(rule, request) if route.verb in _SECRET_CHANGES else ()
    return permissions.allows(person, route, ctx.master_domain) and all(
        access.has_secrets_scope(person, name) for name in secrets
    )


async def _check(
    ctx: context.RequestContext, caller: context.Caller, route: routes.Route, request: msgspec.Struct
) -> frozenset[str]:
    """Check a team's request against the current state, and return the applications that the request may change."""
    rule, named = deploy_rules.OPERATIONS[route.verb], scopes.deployed_applications(caller.person.scopes)
    if denied := list(dict.fromkeys(deploy_rules.denied_parts(rule, request))):
        raise deploy_rules.refusal(named, f"only an administrator can use {wording.listing(denied)}")
    granted = await active_grants.deployable_by(ctx, caller.person)
    requested = getattr(request, "application", "")
    if not granted or requested in named - granted:
        raise await _missing_grant_error(ctx, named, (requested,) if requested in named else sorted(named))
    subjects = () if rule.subject is Subject.NOTHING else deploy_rules.subjects(rule, request)
    match rule.subject:
        case Subject.NOTHING:
            pass
        case Subject.RELEASE if isinstance(request, stages.Steer) and request.revision and not requested:
            pass
        case Subject.APPLICATION | Subject.RELEASE:
            return _check_application(granted, requested)
        case Subject.ROLES:
            _check_roles(ctx, caller, granted, subjects)
        case Subject.GROUP:
            _check_roles(ctx, caller, granted, _instances_of_group(ctx, granted, subjects[0]))
        case Subject.NAMES:
            _check_names(granted, subjects)
    if route.verb in _SECRET_CHANGES:
        await _check_no_sso_secret(ctx, granted, subjects)
    return granted


async def _missing_grant_error(
    ctx: context.RequestContext, named: frozenset[str], missing: Sequence[str]
) -> errors.NotAllowedError:
    coming, state = await active_grants.granted_in_prepared_revision(ctx), ctx.root.state
    if state.prepared is None or coming.isdisjoint(missing):
        if state.document.applications and not await kept_source.current(ctx.root):
            return deploy_rules.refusal(
                named,
                f"the active revision has no source files, and no earlier grant for {missing[0]} fits it",
                f"ask an administrator to apply the whole document, with the entry `grants.{missing[0]}`",
            )
        return deploy_rules.refusal(
            named,
            f"the active document has no grant for {missing[0]}",
            f"ask an administrator to apply a document with the entry `grants.{missing[0]}`",
        )
    staged = (latest.staged for latest in state.tracks.values() if latest.staged)
    release = max(staged, key=lambda one: one.changes_shared_part, default=None)
    if release is None:
        revision = state.prepared.record.revision
        hint = "ask an administrator to activate that revision with `tiercast apply --prepared`"
    else:
        revision, owners = release.first_version.revision, release.applications
        option = f"--app {owners[0]}" if len(owners) == 1 else f"--revision {revision}"
        hint = (
            "wait for its rollout, or ask an administrator to start it now with `tiercast rollout "
            f"resume {option} --now`"
        )
    name = min(coming.intersection(missing))
    return deploy_rules.refusal(
        named, f"the grant for {name} is in revision {revision}, which has not become active yet", hint
    )


def _check_application(granted: frozenset[str], requested: str) -> frozenset[str]:
    if not requested:
        raise deploy_rules.refusal(granted, "it concerns the whole system", f"add --app {min(granted)}")
    if requested not in granted:
        raise deploy_rules.refusal(granted, f"it concerns the application {requested[:_SHOWN]}")
    return frozenset((requested,))


def _check_roles(
    ctx: context.RequestContext, caller: context.Caller, granted: frozenset[str], roles: Iterable[str]
) -> None:
    for name in roles:
        role = role_lookup.role(ctx, caller, name).name
        if (owner := applications.of_role(ctx.state.document, role)) not in granted:
            raise deploy_rules.refusal(granted, f"{role} belongs to the application {owner}")


def _instances_of_group(ctx: context.RequestContext, granted: frozenset[str], name: str) -> list[str]:
    groups = standby.groups(ctx.state.expanded)
    if (group := groups.get(f"{standby.GROUP}{name}") or groups.get(name)) is None:
        raise deploy_rules.refusal(granted, f"the active document has no standby group {name[:_SHOWN]}")
    return [instance.role for instance in group.instances]


def _check_names(granted: frozenset[str], names: Iterable[str]) -> None:
    for name in names:
        if not any(grants.owns_name(application, name) for application in granted):
            prefixes = " or ".join(f"{application}/" for application in sorted(granted))
            raise deploy_rules.refusal(granted, f"the name {name[:_SHOWN]!r} does not begin with {prefixes}")


async def _check_no_sso_secret(ctx: context.RequestContext, granted: frozenset[str], names: tuple[str, ...]) -> None:
    """The document does not name the client secret of single sign-on, so a grant cannot keep it out of a
    team's prefix.
    """
    settings = await sso.load(ctx.store)
    if settings is not None and settings.secret_name in names:
        raise deploy_rules.refusal(granted, f"{settings.secret_name} is the client secret of single sign-on")
