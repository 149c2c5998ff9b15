"""Exports the accounts and entities of one domain to a file, and imports such a file to copy the domain to
another system or to restore a backup.

The file contains password hashes but no tokens. A file with a wrong digest is rejected. If an account already
exists with different content, the import lists the conflict and imports nothing, unless `replace` is set.
"""

import hashlib

import msgspec

from coordinator.accounts import accounts as stored_accounts
from coordinator.accounts import last_administrator, site_limits
from coordinator.auth import accounts
from coordinator.request import context
from coordinator.state import digests
from tiercast import errors
from tiercast.api import people as api_people
from tiercast.common import limits, wording
from tiercast_core import names
from tiercast_core.trust import passwords

FORMAT = "tiercast-domain/1"
NAMED = 20  # conflicts listed in one sentence


def digest(file: api_people.Carried) -> str:
    """Return the digest of an export file, computed over all fields except the digest field."""
    return hashlib.sha256(digests.serialize_domain_export(file)).hexdigest()


async def export(
    ctx: context.RequestContext, caller: context.Caller, request: api_people.ExportDomain
) -> api_people.Carried:
    """Export a domain's accounts and entities. The export is recorded in the audit log, because it contains
    password hashes. Raises `NotAllowedError` if the caller may not manage all of the accounts, or the error of a
    failed commit.
    """
    domain = stored_accounts.resolve_domain(ctx, caller, request.domain)
    async with ctx.lock_for_change():
        domain_accounts = await accounts.list_accounts(ctx.store, domain)
        entities = await accounts.entities(ctx.store, domain)
        stored_accounts.check_token_scopes(
            caller, *(item.rank for item in domain_accounts)
        )  # the hashes allow offline guessing
        await stored_accounts.commit(
            ctx, caller, (), f"exported domain {domain} with {wording.count(len(domain_accounts), 'account')}"
        )
    file = api_people.Carried(
        format=FORMAT,
        domain=domain,
        cluster=ctx.deps.cluster,
        exported=ctx.clock.wall(),
        people=tuple(
            api_people.CarriedPerson(
                person.name,
                person.rank.label,
                person.password,
                person.note,
                site_limits.view(person.sites) or msgspec.UNSET,
            )
            for person in domain_accounts
        ),
        entities=tuple(api_people.CarriedEntity(entity.name, entity.role, entity.note) for entity in entities),
        digest="",
    )
    return msgspec.structs.replace(file, digest=digest(file))


async def import_domain(
    ctx: context.RequestContext, caller: context.Caller, request: api_people.ImportDomain
) -> api_people.Imported:
    """Import a domain's accounts and entities from an export file. Raises `UsageError` if the file is invalid,
    `ConflictError` if existing entries differ from the file and `replace` is not set, and `NotAllowedError` if the
    caller may not manage the accounts.
    """
    domain = stored_accounts.resolve_managed_domain(ctx, caller, request.domain or request.file.domain)
    new = _read(request.file, domain, ctx.clock.wall(), caller.name)
    async with ctx.lock_for_change():
        import_plan = await _plan_import(ctx, domain, new)
        if import_plan.conflicts and not request.replace and not request.dry_run:
            conflict_list = ", ".join(import_plan.conflicts[:NAMED])
            raise errors.ConflictError(
                f"these entries already exist in domain {domain} and differ from the file: {conflict_list}",
                hint="use --replace to overwrite them with the entries from the file",
            )
        if request.dry_run:
            return msgspec.structs.replace(import_plan, dry_run=True)
        wanted = [entity for entity in new if _display_name(entity) in {*import_plan.added, *import_plan.conflicts}]
        changed = [person for person in wanted if isinstance(person, accounts.PersonRecord)]
        before = {person.name: person.rank for person in await accounts.list_accounts(ctx.store, domain)}
        stored_accounts.check_token_scopes(
            caller,
            *(person.rank for person in changed),
            *(before.get(person.name, person.rank) for person in changed),
        )
        await stored_accounts.check_no_escalation(ctx, caller, domain, changed)
        await last_administrator.check_import(ctx, domain, changed)
        operations = stored_accounts.put_operations(*wanted) + await stored_accounts.token_updates(ctx, domain, changed)
        if operations:
            text = f"imported domain {domain}: {len(import_plan.added)} added, {len(import_plan.conflicts)} replaced"
            await stored_accounts.commit(ctx, caller, operations, text)
        return msgspec.structs.replace(import_plan, replaced=import_plan.conflicts, conflicts=())


_Record = accounts.PersonRecord | accounts.EntityRecord


def _read(file: api_people.Carried, domain: str, wall: float, by: str) -> list[_Record]:
    """Validate an export file and return the accounts and entities in it. Raises `UsageError` if the file is not an
    intact export.
    """
    if file.format != FORMAT:
        raise errors.UsageError(
            f"the file is not a domain export: its format is {file.format[:40]!r}, but must be {FORMAT}"
        )
    if digest(file) != file.digest:
        raise errors.UsageError(
            "the file was edited or is damaged: its digest does not match its content",
            hint="export the domain again, and do not edit the file",
        )
    if max(len(file.people), len(file.entities)) > limits.PEOPLE_PER_DOMAIN:
        raise errors.UsageError(f"the file contains too many accounts or entities (limit {limits.PEOPLE_PER_DOMAIN})")
    result: list[_Record] = []
    for carried_person in file.people:
        if carried_person.password and not passwords.is_usable_hash(carried_person.password):
            raise errors.UsageError(
                f"the password hash of {carried_person.name[:64]!r} is not in a format that Tiercast uses"
            )
        name = stored_accounts.validate_name(carried_person.name)
        note = stored_accounts.validate_note(carried_person.note)
        rank, sites = accounts.rank(carried_person.role), site_limits.to_stored(carried_person.sites or None)
        site_limits.reject_limited_admin(name, rank, sites)
        result.append(accounts.PersonRecord(domain, name, rank, carried_person.password, note, wall, by, sites=sites))
    for entity in file.entities:
        name = stored_accounts.validate_name(entity.name, "an entity")
        role = stored_accounts.validate_name(entity.role, "a role")
        result.append(accounts.EntityRecord(domain, name, role, stored_accounts.validate_note(entity.note), wall, by))
    if len({_display_name(record) for record in result}) < len(result):
        raise errors.UsageError("the export file contains two accounts or two entities with the same name")
    return result


async def _plan_import(ctx: context.RequestContext, domain: str, new: list[_Record]) -> api_people.Imported:
    """Determine which accounts and entities an import would add, and which would conflict with existing ones.
    Raises `NoSpaceError` if the domain would exceed its limit, and `NotFoundError` if an entity's role does not
    exist.
    """
    existing: dict[str, _Record] = {
        _display_name(person): person for person in await accounts.list_accounts(ctx.store, domain)
    }
    existing |= {_display_name(item): item for item in await accounts.entities(ctx.store, domain)}
    added = [item for item in new if _display_name(item) not in existing]
    different = [
        item for item in new if _display_name(item) in existing and not _is_same(item, existing[_display_name(item)])
    ]
    for entity in (*added, *different):
        if isinstance(entity, accounts.EntityRecord) and names.RoleName(entity.role) not in ctx.state.expanded.roles:
            raise errors.NotFoundError(
                f"the entity {entity.name} is attached to the role {entity.role}, which does not exist in this system",
                hint="add the role to the document before you import the domain",
            )
    for kind, noun, limit in (
        (accounts.PersonRecord, "accounts", limits.PEOPLE_PER_DOMAIN),
        (accounts.EntityRecord, "entities", limits.ENTITIES_PER_DOMAIN),
    ):
        total = sum(isinstance(item, kind) for item in (*existing.values(), *added))
        if total > limit and any(isinstance(item, kind) for item in added):
            raise errors.NoSpaceError(f"after the import, domain {domain} would have {total} {noun} (limit {limit})")
    return api_people.Imported(
        domain=domain,
        added=tuple(_display_name(item) for item in added),
        replaced=(),
        unchanged=len(new) - len(added) - len(different),
        conflicts=tuple(_display_name(item) for item in different),
    )


def _display_name(entity: _Record) -> str:
    return entity.name if isinstance(entity, accounts.PersonRecord) else f"entity {entity.name}"


def _is_same(entity: _Record, other: _Record) -> bool:
    """Return whether two accounts or two entities are equal, apart from creation time and author."""
    blank_fields = {"made": 0.0, "by": ""} | ({"request": ""} if isinstance(entity, accounts.PersonRecord) else {})
    return bool(msgspec.structs.replace(entity, **blank_fields) == msgspec.structs.replace(other, **blank_fields))
