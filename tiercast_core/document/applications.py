"""Divides the roles of a flat document into applications, which are released independently. The module is pure.

A role belongs to the application of its template, and all other roles form the application `default`. A document
without the key `applications` has no applications at all.
"""

from collections.abc import Callable, Collection, Mapping

import msgspec

from tiercast_core import names
from tiercast_core.document import expansion, model

DEFAULT = "default"


def of_document(document: model.Document) -> tuple[str, ...]:
    """Return the names of a document's applications in sorted order, including `default`."""
    return tuple(sorted({DEFAULT, *document.applications})) if document.applications else ()


@model.cached_on_argument
def by_template(document: model.Document) -> Mapping[str | None, str]:
    """Return the application of each template that has one."""
    return {template: name for name, one in document.applications.items() for template in one.templates}


def of_template(document: model.Document, template: str) -> str:
    """Return the application of a template. A top-level template belongs to `default`."""
    return by_template(document).get(template, DEFAULT)


def of_role(document: model.Document, role: names.RoleName) -> str:
    """Return the application of a role. An unknown role belongs to `default`."""
    written = document.roles.get(role)
    return DEFAULT if written is None else by_template(document).get(written.like, DEFAULT)


def owners(document: model.Document, *roles: str) -> tuple[str, ...]:
    """Return the applications of some roles in sorted order. Unknown roles are skipped, and a document without
    applications gives an empty tuple.
    """
    known = (names.RoleName(role) for role in roles if document.applications and role in document.roles)
    return tuple(sorted({of_role(document, role) for role in known}))


def restrict_roles(expanded: expansion.Expanded, is_kept: Callable[[expansion.PlacedRole], bool]) -> expansion.Expanded:
    """Return a view of a document in which the servers run only some of their roles. The other roles can still be
    looked up by name and by type.
    """
    by_server = {server: tuple(filter(is_kept, roles)) for server, roles in expanded.by_server.items()}
    return msgspec.structs.replace(expanded, by_server=by_server)


def membership_predicate(
    document: model.Document, active: model.Document, wanted: Collection[str]
) -> Callable[[expansion.PlacedRole], bool]:
    """Return a function that tells whether a role of `document` belongs to one of the `wanted` applications.

    The active document decides for each role whose identity it still contains. A role therefore belongs to one
    application in all revisions that a server may run, even in those from before the application was declared.
    """
    return lambda placed: owner(document, active, placed) in wanted


def owner(document: model.Document, active: model.Document, placed: expansion.PlacedRole) -> str:
    """Return the application of a role of `document`; see `membership_predicate`."""
    return _by_identity(active).get(placed.identity) or of_role(document, placed.name)


@model.cached_on_argument
def _by_identity(document: model.Document) -> Mapping[names.RoleName, str]:
    roles = expansion.expand(document).roles
    return {placed.identity: of_role(document, name) for name, placed in roles.items()}
