"""Decides whether two flat documents describe the same system. The documents may use different templates and
aliases.
"""

import re
from collections.abc import Iterable

import msgspec

from tiercast_core.document import addresses, applications, expansion, model, topology

_COMMENT = re.compile(r"#|^[ \t]*//", re.MULTILINE)
_SOURCE = re.compile(r"""schema(?<!\wschema)["']?\s*:\s*["']?tiercast/2""")
_EXPANDED = frozenset(("aliases", "templates", "servers", "roles", "structure"))
"""The document sections that are compared only after templates and aliases have been expanded."""


def is_source(texts: Iterable[str]) -> bool:
    """Return whether the files of a valid document declare `schema: tiercast/2`."""
    return any(
        not _COMMENT.search(text, text.rfind("\n", 0, match.start()) + 1, match.start())
        for text in texts
        for match in _SOURCE.finditer(text)
    )


def preserve_notation(old: model.Document, new: model.Document, texts: Iterable[str]) -> model.Document:
    """Return the document to store when `new` replaces `old`. Differences in notation are dropped, so that they do
    not count as a change.

    `texts` are the source files of `new`. If they use `tiercast/2` and describe the same system as `old`, the
    result is `old`. If they use `tiercast/1`, only differences in the notation of addresses are dropped.
    """
    new = addresses.preserve_spelling(old, new)
    return old if new != old and is_source(texts) and same_system(old, new) else new


def same_system(old: model.Document, new: model.Document) -> bool:
    """Return whether both documents have the same settings, servers and roles, with the same final parameters."""
    if any(getattr(old, name) != getattr(new, name) for name in old.__struct_fields__ if name not in _EXPANDED):
        return False
    if old.roles.keys() != new.roles.keys() or topology.site_by_server(old) != topology.site_by_server(new):
        return False
    if old.applications and _unused_templates_differ(old, new):
        return False
    redefined = model.changed_names(old.roles, new.roles) if old.applications else ()
    if any(applications.of_role(old, name) != applications.of_role(new, name) for name in redefined):
        return False
    return expansion.expand(old).roles == expansion.expand(new, earlier=old).roles and _servers(old) == _servers(new)


def _unused_templates_differ(old: model.Document, new: model.Document) -> bool:
    """The edit of an unused template must be stored too, or it would become part of another application's
    next release.
    """
    changed = set(model.changed_names(old.templates, new.templates))
    return bool(changed and changed - {role.like for one in (old, new) for role in one.roles.values()})


def _servers(document: model.Document) -> dict[str, model.Server]:
    return {name: msgspec.structs.replace(server, paths={}) for name, server in document.servers.items()}
