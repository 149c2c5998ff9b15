"""Computes a document's outline: a digest of only those parts that affect the change rules or the choice of a
server's parents. The module does no I/O.

The outline excludes most parameters. Documents with the same outline get the same result from every change rule. If
many revisions differ only in parameters, it is therefore enough to check one of them.
"""

import hashlib
from collections.abc import Mapping
from typing import Any

import msgspec

from tiercast_core import names
from tiercast_core.document import model

_SEEN = ("port", "stateful", "data_directory", "standby", "standby_on", "identity", "group_identity")
"""The role parameters that affect the change rules. They determine the port on which a server's parent listens, and
which data a role keeps.
"""


@model.cached_on_argument
def outline(document: model.Document) -> names.Digest:
    """Return the digest of the document, ignoring the parameters that no change rule reads."""
    distinct = {id(role): role for role in document.roles.values()}
    roles = {
        key: msgspec.structs.replace(role, params=_rule_relevant_params(role.params)) for key, role in distinct.items()
    }
    bare = msgspec.structs.replace(
        document,
        aliases=model.Aliases(),
        requirements=model.Requirements(),
        overrides={},
        transition=None,
        rollout=None,
        templates={
            name: msgspec.structs.replace(template, params=_rule_relevant_params(template.params))
            for name, template in document.templates.items()
        },
        roles={name: roles[id(role)] for name, role in document.roles.items()},
    )
    return names.Digest(hashlib.sha256(model.canonical(bare)).hexdigest())


def _rule_relevant_params(params: Mapping[str, Any]) -> Mapping[str, Any]:
    return {key: params[key] for key in _SEEN if key in params}
