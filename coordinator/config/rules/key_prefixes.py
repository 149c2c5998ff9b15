"""Validates the prefixes of the keys that servers write."""

from coordinator.config import findings, model, upward_keys
from coordinator.config.rules import rule_input


def distinct(scope: rule_input.Scope, collector: findings.Findings) -> None:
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
                    f"the prefix {upward_keys.shown(template)} overlaps {upward_keys.shown(other)}",
                    "begin each prefix with a name of its own, such as `status/` or `sales/`",
                )
            earlier.append(template)
