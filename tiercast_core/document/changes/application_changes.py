"""Attributes the difference between two documents to applications. The module is pure.

A change belongs to the applications whose running roles it alters, wherever the user has made the edit.
"""

from collections.abc import Collection, Mapping

import msgspec

from tiercast_core.document import application_parts, applications, model
from tiercast_core.document.changes import diff


def _application_by_template(*documents: model.Document) -> Mapping[str, str]:
    """Map each template to its application in the last of the documents that has the template."""
    result: dict[str, str] = {}
    for document in documents:
        result |= dict.fromkeys(document.templates, applications.DEFAULT)
        result |= {template: name for name, one in document.applications.items() for template in one.templates}
    return result


def restrict_difference(
    difference: diff.Difference, wanted: Collection[str], *documents: model.Document
) -> diff.Difference:
    """Return the part of a difference that concerns the `wanted` applications, or all of it if none is given. The last
    of the `documents` that has a role's template decides its application. Changes of servers concern `default`.
    """
    if not wanted:
        return difference
    owners = _application_by_template(*documents)
    roles = tuple(one for one in difference.roles if owners.get(one.template, applications.DEFAULT) in wanted)
    servers = difference.servers if applications.DEFAULT in wanted else ()
    if len(roles) == len(difference.roles) and servers == difference.servers:
        return difference
    return msgspec.structs.replace(difference, roles=roles, servers=servers)


def affected_applications(difference: diff.Difference, old: model.Document, new: model.Document) -> frozenset[str]:
    """Return the applications that a change from `old` to `new` concerns. There is always at least one."""
    owners = _application_by_template(old, new)
    found = {owners.get(template, applications.DEFAULT) for template in {one.template for one in difference.roles}}
    found |= application_parts.changed_applications(old, new)
    if difference.servers or not found:
        found.add(applications.DEFAULT)
    return frozenset(found)


def reassigned_templates(old: model.Document, new: model.Document) -> Mapping[str, tuple[str, str]]:
    """Return the templates that change their application, each with the old and the new application."""
    before, after = _application_by_template(old), _application_by_template(new)
    return {name: (one, after[name]) for name, one in before.items() if after.get(name, one) != one}
