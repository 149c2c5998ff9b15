"""The drill's steps for files: a folder that was applied before a fault can be rewound to that state afterwards.

`kv apply` and `kv revert` write nothing if they are repeated after an unknown outcome.
"""

import json
from concurrent import futures

from tests.drill.keys import schemas, team

PREFIX = "applied/"
RIVALS = ("left", "right")
DIFFERS = 2  # the exit code of `--detailed-exitcode`


def _values(listing):
    return {item["key"].removeprefix("/kv/").removeprefix(PREFIX): item["value"] for item in listing["items"]}


class Folder:
    def __init__(self, system):
        self._system, self._team = system, team.Team(system, "applier", f"schema:{PREFIX}")

    @property
    def _after_a_fault(self):
        """Each write would otherwise wait 30 s for the list of programs."""
        return self._team.offered("--urgent", "--no-wait")

    def apply(self, stamp):
        """Apply a file that changes one key and replaces another, with a schema that only fits this file. Return the
        folder as `kv get` has it.
        """
        self._team.retry(*self._prepare(stamp, [stamp]))
        return self._read()

    def rewind(self, stamp, before):
        """Apply wrong files, return to the result of an earlier `apply`, and return the violations."""
        revisions = {item["mod_revision"] for item in self.apply("wrong")["items"] if item["value"] != "on"}
        violations = [] if len(revisions) == 1 else [f"`kv apply` has written at the revisions {revisions}"]
        violations += self._compete()
        self._team.retry("revert", PREFIX, "--prefix", "--to", str(before["revision"]), "--yes", *self._after_a_fault)
        if (actual := _values(self._read())) != _values(before):
            violations.append(f"`kv revert` has left {actual} instead of {_values(before)}")
        words = (*self._prepare(stamp, [stamp]), "--dry-run", "--detailed-exitcode")
        if (ran := self._team.retry(*words, codes=(0, DIFFERS, schemas.REJECTED))).returncode:
            violations.append(f"`kv revert` has not restored the schema: {ran.stdout}{ran.stderr}")
        return violations

    def _compete(self):
        """Apply two files at once. Their schema would accept a mixture."""
        commands = [self._prepare(name, RIVALS) for name in RIVALS]
        with futures.ThreadPoolExecutor(len(commands)) as pool:
            self._system.wait(
                lambda: 0 in [ran.returncode for ran in pool.map(lambda words: self._team.kv(*words), commands)],
                "one of two competing applies succeeds",
            )
        actual = _values(self._read())
        is_whole = actual in [{"same": "on", "db/name": name, name: "1.10"} for name in RIVALS]
        return [] if is_whole else [f"two competing applies have left {actual}"]

    def _prepare(self, stamp, allowed):
        text = {"type": "string"}
        database = {"type": "object", "properties": {"name": {"enum": list(allowed)}}}
        schema = {"type": "object", "properties": {"same": text, "db": database, **dict.fromkeys(allowed, text)}}
        words = self._team.prepare_apply(stamp, PREFIX, f"same: on\ndb:\n  name: {stamp}\n{stamp}: 1.10\n", schema)
        return (*words, *self._after_a_fault)

    def _read(self):
        return json.loads(self._team.retry("get", PREFIX, "--prefix", "-o", "json").stdout)
