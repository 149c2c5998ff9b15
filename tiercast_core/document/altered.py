"""Decides which findings of the severity `findings.IF_CHANGED` are errors. The module is pure.

Such a finding is an error if a change adds or alters something that the finding concerns. Otherwise it is a warning, so
that an old mistake in one role never blocks the change of another.
"""

import functools
from collections.abc import Iterable, Sequence

import msgspec

from tiercast.api import findings
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.document import expansion, model, published_keys, receivers, rollout_settings

STAGE, FOLDER, REFERENCE, REMOVAL = "stage", "folder", "reference", "removal"
"""The first components of the parts that are not paths of the document:

- `(STAGE, APPLICATION, TEXT)` is altered if the application's stages are, or if a remaining server has left that stage.
- `(FOLDER, SITE, NAME)` is whether a site receives a folder of keys.
- `(REFERENCE, ROLE, TEXT)` is whether a reference of a role, such as `port:db`, resolves.
- `(REMOVAL, SITE, TEXT)` is altered if the site is new, or loses a role or a server with that text in its name.
"""


def resolve_severities(
    reported: Iterable[findings.Finding], new: model.Document | None, accepted: Sequence[model.Document] = ()
) -> tuple[findings.Finding, ...]:
    """Return the findings of the document `new` as plain errors and warnings, with the errors first. `accepted` has
    the documents that the system runs or is releasing. Without any, everything counts as added.
    """

    @functools.cache
    def is_altered(part: findings.Path) -> bool:
        return new is None or all(_differs(old, new, part) for old in accepted)

    def settle(one: findings.Finding) -> findings.Finding:
        if not isinstance(one, findings.ErrorIfChanged):
            return one
        severity = "error" if not accepted or any(map(is_altered, one.concerns)) else "warning"
        return findings.Finding(one.rule, severity, one.path, one.message, one.hint, one.file, one.line, one.column)

    return tuple(sorted(map(settle, reported), key=lambda one: one.severity != "error")[: limits.FINDINGS])


def _differs(old: model.Document, new: model.Document, part: findings.Path) -> bool:
    section, name, text = (*map(str, part), "", "", "")[:3]
    if section == STAGE:
        stages = {rollout_settings.of_application(one, name).stages for one in (old, new)}
        return len(stages) > 1 or text in rollout_settings.named_stages(old, among=new.servers)
    if section == REMOVAL:
        before, after = (
            {each for server, roles in one.structure.get(names.SiteName(name), {}).items() for each in (server, *roles)}
            for one in (old, new)
        )
        return name not in old.sites or any(text in lost for lost in before - after)
    return _content(old, part) != _content(new, part)


def _content(document: model.Document, part: findings.Path) -> object:
    """Return what a document says about a part, such as `roles.web1` or `keys.publish`. The whole document stands for
    a part that only a source has.
    """
    section, name, detail = (*map(str, part), "", "", "")[:3]
    if section == FOLDER:
        return published_keys.is_published(document, name, detail)
    if section == REFERENCE:
        return (one := expansion.expand(document).roles.get(names.RoleName(name))) and detail in one.references
    if section == "notify":
        return receivers.of_document(document).get(name)
    if section == "roles":
        one = expansion.expand(document).roles.get(names.RoleName(name))
        return one and (one.type, one.params, one.server, one.enabled, one.interface, one.group, one.order, one.node)
    value = getattr(document, section, document)
    if isinstance(value, msgspec.Struct):
        return getattr(value, name, value)
    return value.get(name) if name and isinstance(value, dict) else value
