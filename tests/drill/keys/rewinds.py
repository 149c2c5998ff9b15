"""The drill's steps for files: a folder that was applied before a fault can be rewound to that state afterwards."""

import json

PREFIX = "applied/"


def _retry(system, *words):
    """Both commands write nothing if they are repeated after an unknown outcome."""
    system.wait(lambda: not system.world.run("kv", *words, "--yes").code, f"`kv {' '.join(words)}`")


def _read(system):
    listing = system.wait(lambda: system.world.run("kv", "get", PREFIX, "--prefix", "-o", "json").out, "the folder")
    return json.loads(listing)


def apply(system, stamp):
    """Make the folder match a file that changes one key and replaces another. Return the folder as `kv get` has it."""
    file = system.world.root / "applied.yaml"
    file.write_text(f"same: on\ndb:\n  name: {stamp}\n{stamp}: 1.10\n", encoding="utf-8")
    _retry(system, "apply", str(file), PREFIX, "--prune")
    return _read(system)


def rewind(system, before):
    """Apply a wrong file, return to the result of an earlier `apply`, and return the violations."""
    revisions = {item["mod_revision"] for item in apply(system, "wrong")["items"] if item["value"] != "on"}
    violations = [] if len(revisions) == 1 else [f"`kv apply` has written at the revisions {revisions}"]
    _retry(system, "revert", PREFIX, "--prefix", "--to", str(before["revision"]))
    expected, actual = ({item["key"]: item["value"] for item in one["items"]} for one in (before, _read(system)))
    return violations + ([] if actual == expected else [f"`kv revert` has left {actual} instead of {expected}"])
