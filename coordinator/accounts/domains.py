"""Lists the document's domains, and attaches entities to roles.

An *entity* is data of a domain that a role stores, such as the users in a directory or the printers in a spooler.
Attaching an entity prevents the role from stopping or moving to another server (rule D7) until the entity is
detached or attached elsewhere. The attachment has no other effect.
"""

from collections import Counter
from collections.abc import Iterable, Mapping

import msgspec

from coordinator.accounts import accounts as stored_accounts
from coordinator.auth import accounts
from coordinator.keyspace import key_access
from coordinator.request import context, visibility
from coordinator.state import key_history, keys
from coordinator.store import commands, port
from tiercast import errors
from tiercast.api import findings
from tiercast.api import people as api_people
from tiercast.common import limits, wording
from tiercast_core import names


async def list_domains(
    ctx: context.RequestContext, caller: context.Caller, _request: api_people.ListDomains
) -> api_people.DomainsView:
    """List all domains if the caller belongs to the master domain, and only the caller's domain otherwise."""
    own, master, document = caller.person.domain, ctx.master_domain, ctx.state.document
    people, entities = await accounts.list_accounts(ctx.store), await accounts.entities(ctx.store)
    domains_with_data = {item.domain for item in people} | {item.domain for item in entities}
    visible_domains = sorted({*document.domains, *domains_with_data}) if own == master else [own]
    return api_people.DomainsView(
        tuple(
            api_people.DomainView(
                domain=domain,
                fqdn=document.domains[domain].fqdn if domain in document.domains else "",
                master=domain == master,
                sites=tuple(sorted(visibility.sites_serving(document, domain))),
                people=sum(item.domain == domain for item in people),
                administrators=sum(
                    item.domain == domain and item.rank is accounts.Rank.ADMINISTRATOR for item in people
                ),
                entities=tuple(_entity_view(ctx, entity) for entity in entities if entity.domain == domain),
                configured=domain in document.domains,
            )
            for domain in visible_domains
        )
    )


def _entity_view(ctx: context.RequestContext, entity: accounts.EntityRecord) -> api_people.EntityView:
    placed = ctx.state.expanded.roles.get(names.RoleName(entity.role))
    server = placed.server if placed is not None and placed.running else None
    return api_people.EntityView(entity.name, entity.role, server or "", entity.note, entity.made, entity.by)


async def attach_entity(
    ctx: context.RequestContext, caller: context.Caller, request: api_people.Attach
) -> api_people.Done:
    """Attach an entity to a role. Raises `NotFoundError` for an unknown role or domain, `UsageError` for an
    invalid name, `NotAllowedError` if the caller may not manage the domain, and `NoSpaceError` if the domain has
    reached its limit of entities.
    """
    domain = stored_accounts.resolve_managed_domain(ctx, caller, request.domain)
    name = stored_accounts.validate_name(request.name, "an entity")
    note = stored_accounts.validate_note(request.note)
    async with ctx.lock_for_change():
        _check_role_runs(ctx, caller, request.role)
        entities = {entity.name: entity for entity in await accounts.entities(ctx.store, domain)}
        before = entities.get(name)
        text = f"attached {name} of domain {domain} to {request.role}"
        if before is not None and (before.role, before.note) == (request.role, note):
            return api_people.Done(text, unchanged=True)
        if before is None and len(entities) >= limits.ENTITIES_PER_DOMAIN:
            raise errors.NoSpaceError(f"domain {domain} has reached its limit of {limits.ENTITIES_PER_DOMAIN} entities")
        record = accounts.EntityRecord(domain, name, request.role, note, ctx.clock.wall(), caller.name)
        suffix = f" (previously attached to {before.role})" if before is not None else ""
        await stored_accounts.commit(ctx, caller, stored_accounts.put_operations(record), text + suffix)
    return api_people.Done(text + suffix)


def _check_role_runs(ctx: context.RequestContext, caller: context.Caller, role: str) -> None:
    """Raise `NotFoundError` unless the role runs on a server that the caller may see."""
    placed = ctx.state.expanded.roles.get(names.RoleName(role))
    visible_sites = visibility.sites(ctx, caller.person)
    is_visible = placed is not None and (visible_sites is None or placed.site in visible_sites)
    if placed is None or not is_visible:
        known = [
            item
            for item, candidate in ctx.state.expanded.roles.items()
            if visible_sites is None or candidate.site in visible_sites
        ]
        raise errors.NotFoundError(
            f"role {role[:64]!r} does not exist",
            hint=findings.suggest(role[:64], known, "run `tiercast roles` to see the existing roles"),
        )
    if not placed.running:
        raise errors.NotFoundError(
            f"role {role} does not run on any server",
            hint="attach the entity to a role that is enabled and placed on a server",
        )


async def detach_entity(
    ctx: context.RequestContext, caller: context.Caller, request: api_people.Detach
) -> api_people.Done:
    """Detach an entity from its role. Raises `NotFoundError` if the entity does not exist, and `NotAllowedError`
    if the caller may not manage the domain.
    """
    domain = stored_accounts.resolve_domain(ctx, caller, request.domain)
    async with ctx.lock_for_change():
        entities = {entity.name: entity for entity in await accounts.entities(ctx.store, domain)}
        if request.name not in entities:
            raise errors.NotFoundError(
                f"entity {request.name[:64]!r} does not exist in domain {domain}",
                hint="run `tiercast domains list` to see the existing entities",
            )
        text = f"detached {request.name} of domain {domain} from {entities[request.name].role}"
        await stored_accounts.commit(ctx, caller, [commands.delete(entities[request.name].key)], text)
    return api_people.Done(text)


# --- input of the rules of change -------------------------------------------------------------------------------------


class DomainContents(msgspec.Struct, frozen=True):
    """The accounts, entities and keys that belong to each domain. The change rules reject a document that would
    orphan this data.
    """

    attached: Mapping[names.RoleName, tuple[str, ...]]
    """The entities attached to each role, for rule D7."""
    inhabited: Mapping[str, str]
    """A description of each domain's accounts and data, for rule D11."""


async def read_contents(ctx: context.RequestContext, leaving: Iterable[str] = ()) -> DomainContents:
    """Read the data that belongs to the domains, so that the change rules can reject a document that would orphan
    the data.

    The result covers the accounts and entities of all domains. `leaving` lists the domains that the change removes.
    For those domains, the result also says whether they have keys or histories of keys under `/kv/`.

    Hold the write lock if a decision depends on the result.
    """
    entities, people = await accounts.entities(ctx.store), await accounts.list_accounts(ctx.store)
    master, attached = ctx.master_domain, dict[names.RoleName, tuple[str, ...]]()
    for entity in entities:
        role = names.RoleName(entity.role)
        attached[role] = (
            *attached.get(role, ()),
            accounts.qualified_name(entity.name, entity.domain, master),
        )
    account_counts = Counter(item.domain for item in people)
    entity_counts = Counter(item.domain for item in entities)
    inhabited = {
        domain: " and ".join(
            wording.count(number, *words)
            for number, *words in _nonzero_counts(account_counts[domain], entity_counts[domain])
        )
        for domain in {*account_counts, *entity_counts}
    }
    for domain in leaving:
        if text := await _describe_keys(ctx.store, key_access.of_domain(domain)):
            inhabited[domain] = f"{inhabited[domain]} and {text}" if domain in inhabited else text
    return DomainContents(attached, inhabited)


async def _describe_keys(store: port.Store, prefix: bytes) -> str:
    """Say what is stored under a domain's prefix, or return an empty string. The histories of deleted keys count,
    because the accounts of a later domain with the same name could read their values.
    """
    if (await store.scan(prefix, limit=1)).items:
        return f"keys under {prefix.decode()}"
    schemas, sections = (keys.folder_record(kind, prefix) for kind in keys.FOLDER_RECORDS)
    if (await store.scan(schemas, limit=1)).items:
        return f"folders with a schema under {prefix.decode()}"
    for records in (key_history.DELETIONS, key_history.ENTRIES):  # in this order, because a deletion becomes entries
        items = (await store.scan(records)).items
        if any(key_history.concerns(item, one) for item in items for one in (prefix, schemas, sections)):
            return f"the history of deleted keys under {prefix.decode()}"
    return ""


def _nonzero_counts(account_count: int, entity_count: int) -> tuple[tuple[int, str, str], ...]:
    both = ((account_count, "account", "accounts"), (entity_count, "entity", "entities"))
    return tuple(item for item in both if item[0])
