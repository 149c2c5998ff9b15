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
from tiercast_core.document import expansion, model


def resolve_severities(
    reported: Iterable[findings.Finding], new: model.Document | None, accepted: Sequence[model.Document] = ()
) -> tuple[findings.Finding, ...]:
    """Return the findings of the document `new` as plain errors and warnings, with the errors first. `accepted` has
    the documents that the system runs or is releasing. Without any, everything counts as added.
    """

    @functools.cache
    def is_altered(part: findings.Path) -> bool:
        return new is None or all(_content(old, part) != _content(new, part) for old in accepted)

    def settle(one: findings.Finding) -> findings.Finding:
        if not isinstance(one, findings.ErrorIfChanged):
            return one
        severity = "error" if any(map(is_altered, one.concerns)) else "warning"
        return findings.Finding(one.rule, severity, one.path, one.message, one.hint, one.file, one.line, one.column)

    return tuple(sorted(map(settle, reported), key=lambda one: one.severity != "error")[: limits.FINDINGS])


def _content(document: model.Document, part: findings.Path) -> object:
    """Return what a document says about a part, such as `roles.web1` or `rollout.stages`. The whole document stands for
    a part that only a source has.
    """
    section, name = (*map(str, part), "", "")[:2]
    if section == "roles":
        one = expansion.expand(document).roles.get(names.RoleName(name))
        return one and (one.type, one.params, one.server, one.enabled, one.interface, one.group, one.order, one.node)
    value = getattr(document, section, document)
    if isinstance(value, msgspec.Struct):
        return getattr(value, name, value)
    return value.get(name) if name and isinstance(value, dict) else value
