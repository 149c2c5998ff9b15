"""Validates the prefixes of the keys that servers write, of those that roles use, and of those with a schema."""

import re

from tiercast.api import findings
from tiercast_core.document import model, published_keys, references, upward_keys
from tiercast_core.document.key_schemas import preparation
from tiercast_core.document.rules import rule_input

_SCHEMA_PREFIX = re.compile(r"/kv/(?:[^{}\n]{0,199}/)?")


def check_no_overlap(scope: rule_input.Scope, collector: findings.Findings) -> None:
    """Check that no key can lie under two prefixes of `keys.report` and `keys.outbox`, so that each key has one
    writer (rule S19).
    """
    keys, earlier = scope.document.keys or model.Keys(), list[str]()
    for section, prefixes in (("report", keys.report), ("outbox", keys.outbox)):
        for index, template in enumerate(map(upward_keys.absolute, prefixes)):
            if other := next((one for one in earlier if upward_keys.overlap(one, template)), ""):
                collector.error(
                    "S19",
                    ("keys", section, index),
                    f"the prefix {upward_keys.format_key(template)} overlaps {upward_keys.format_key(other)}",
                    "begin each prefix with a name of its own, such as `status/` or `sales/`",
                )
            earlier.append(template)


def check_schemas(scope: rule_input.Scope, collector: findings.Findings) -> None:
    """Check that each schema of `keys.schemas` is usable, and is alone responsible for its keys (rule S19)."""
    schemas = scope.document.keys.schemas if scope.document.keys else {}
    taken = dict.fromkeys(
        upward_keys.of_document(scope.document).both, "a rejection would block the delivery of a server's keys"
    )
    for written, schema in schemas.items():
        path, prefix = ("keys", "schemas", written), upward_keys.absolute(written)
        if not _SCHEMA_PREFIX.fullmatch(prefix):
            hint = "write a folder under /kv/ with its final slash and without placeholders, such as `shop/`"
            collector.error("S19", path, f"invalid prefix for a schema: {written[:80]!r}", hint)
        elif other := next((one for one in taken if upward_keys.overlap(one, prefix)), ""):
            message = f"the schema of {written} overlaps {upward_keys.format_key(other) or other}"
            collector.error("S19", path, message, f"choose another prefix, because {taken[other]}")
        else:
            taken[prefix] = "a key can have only one schema"
        try:
            preparation.prepare(schema)
        except preparation.InvalidSchemaError as error:
            collector.error("S19", (*path, *error.path), error.message, error.hint)


def warn_unmatched_prefixes(scope: rule_input.Scope, collector: findings.Findings) -> None:
    """Warn about a prefix in a role's `keys` under which its server neither gets nor writes any key (rule S18)."""
    templates = upward_keys.of_document(scope.document).both
    for placed in (one for kind in references.PROGRAMS for one in scope.expanded.by_type.get(kind, ())):
        listed = placed.params.get("keys")
        if not (isinstance(listed, list | tuple) and placed.site and placed.server):
            continue
        usable = published_keys.prefixes_for_site(scope.document, placed.site)
        usable += tuple(upward_keys.prefix(one, placed.site, placed.server) for one in templates)
        for index, prefix in enumerate(listed):
            if isinstance(prefix, str) and not published_keys.intersection(
                (published_keys.absolute_key(prefix),), usable
            ):
                collector.warn(
                    "S18",
                    rule_input.source_path_of(scope, placed, "params", ("keys", index)),
                    f"{prefix[:80]!r} matches no prefix of `keys.publish`, `keys.report` or `keys.outbox`",
                    "correct the spelling, or add the prefix there; until then, the program cannot use these keys",
                )
