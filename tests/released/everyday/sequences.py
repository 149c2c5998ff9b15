"""Generates the everyday operations of one team on one folder. A sequence depends only on its seed."""

import json
import random
from collections.abc import Iterator
from typing import Any, NamedTuple

FOLDER = "@folder/"
EARLIER_REVISION = "@revision"
TAKEN_PORT = 13
"""The schema allows this port, but every program fails with it."""
MODELS = ("Plain", "Validated", "Mixed")
SECRETS = ("partner", "visitor", "password")
"""Their defaults are the empty text, None and a password."""
_DISK = {"properties": {"kind": {"const": "disk"}, "path": {"type": "string"}}, "type": "object"}
_BUCKET = {"properties": {"kind": {"const": "bucket"}, "name": {"type": "string"}}, "type": "object"}
SCHEMA = {
    "properties": {
        "port": {"type": "integer"},
        "mode": {"type": "string"},
        "logo": {"type": "string"},
        "is_open": {"type": "boolean"},
        "tags": {"type": "array", "items": {"type": "string"}},
        "rotations": {"type": "integer"},
        "storage": {"anyOf": [_DISK, _BUCKET], "discriminator": {"propertyName": "kind"}},
        **{name: {"type": "string", "writeOnly": True} for name in SECRETS},
    }
}
_VALUES = {
    "mode": ("fast", "", "1.10", "no", "café"),
    "logo": ("aGk=", "bG9nbw=="),
    "is_open": (True, False),
    "tags": ([], ["a", "b"]),
    "storage": ({"kind": "disk", "path": "/srv"}, {"kind": "bucket", "name": "shop"}),
}
_TEXTS = {
    "port": ("8080", "0x50", "80.0", "http", ""),
    "mode": ("slow", "null", " padded "),
    "is_open": ("true", "yes", "0"),
    "tags": ('["c"]', "c"),
    "password": ("in the clear",),
    "prot": ("1",),
}


class Step(NamedTuple):
    """`action` names a method of `player.Player`, which gets the words. `given` is a command's standard input."""

    action: str
    words: tuple[str, ...]
    given: str = ""

    def __str__(self) -> str:
        return " ".join((self.action, *self.words, self.given)).strip()


def _command(line: str, *more: str, given: str = "") -> Step:
    return Step("command", (*line.split(), *more), given)


class _Team:
    """Each public method yields the steps of one task."""

    def __init__(self, seed: int) -> None:
        self._rng, self._ports = random.Random(seed), iter(range(80, 10_000))
        self._file: dict[str, Any] = {}

    def _some(self, *options: str) -> list[str]:
        return [word for option in options if self._rng.random() < 0.5 for word in option.split()]

    def _apply(self, *options: str, **values: Any) -> Step:
        chosen = {name: self._rng.choice(some) for name, some in _VALUES.items() if self._rng.random() < 0.6}
        self._file = chosen | {"port": next(self._ports)} | values
        return self._apply_again(*options)

    def _apply_again(self, *options: str) -> Step:
        return _command(f"kv apply - {FOLDER} --yes", *options, given=json.dumps(self._file))

    def _change_secret(self, verb: str, name: str) -> Step:
        value = f"secret {next(self._ports)}" if verb == "put" else ""
        return Step("change_secret", ("secret", verb, FOLDER + name, "--yes"), value)

    def _set_password(self) -> Step:
        """Only the previous release starts a program with its default password."""
        return Step("change_secret", ("secret", "put", f"{FOLDER}password", "--yes"), "a password")

    def _start_program(self, *flags: str) -> Step:
        return Step("start_program", (self._rng.choice(MODELS), *self._some("--cache", "--on-change"), *flags))

    def _run_batch(self, code: int, *options: str) -> Step:
        return Step("run_batch", (str(code), self._rng.choice(("0", "1.5")), *options))

    def apply_a_file(self) -> Iterator[Step]:
        yield self._apply("--dry-run", *self._some("--detailed-exitcode", "--prune"))
        yield self._apply_again(*self._some("--prune", "--wait"))

    def edit_keys(self) -> Iterator[Step]:
        for name in self._rng.sample(sorted(_TEXTS), 2):
            yield _command("kv put", FOLDER + name, self._rng.choice(_TEXTS[name]))
        yield _command("kv del", FOLDER + (name := self._rng.choice(("port", "mode", "tags"))))
        yield _command("kv revert", FOLDER + name, "--yes")

    def delete_a_union(self) -> Iterator[Step]:
        yield self._apply("--prune", storage=(storage := self._rng.choice(_VALUES["storage"])))
        for name in sorted(storage, reverse=self._rng.random() < 0.25):
            yield _command("kv del", f"{FOLDER}storage/{name}")

    def revert_the_folder(self) -> Iterator[Step]:
        yield _command(f"kv revert {FOLDER} --prefix --yes --to {EARLIER_REVISION}", *self._some("--wait"))

    def correct_a_wrong_value(self) -> Iterator[Step]:
        yield self._apply(*self._some("--wait"), port=TAKEN_PORT)
        yield self._rng.choice((self._start_program("--without-replicas"), self._run_batch(0, "--restart")))
        yield self._apply("--prune", "--wait")

    def remove_a_secret(self) -> Iterator[Step]:
        for name in (names := self._rng.sample(SECRETS, len(SECRETS))):
            yield self._change_secret("put", name)
        yield self._run_batch(0, "--secrets", FOLDER)
        for name in names[:2]:
            yield self._change_secret("rm", name)
        yield self._apply("--prune", "--wait")
        yield Step("stop_programs", ())
        yield self._set_password()
        yield self._start_program()

    def fail_one_batch(self) -> Iterator[Step]:
        yield self._apply("--prune")
        options = ("--restart", *self._some("--cache batch.cache"))
        for code in self._rng.choice(((1, 0), (0, 1, 0), (1,), (1, 1, 0))):
            yield self._run_batch(code, *options)
        yield self._apply_again("--wait")

    def run_batches_until_an_outage(self) -> Iterator[Step]:
        options = ("--cache", "batch.cache", *(["--restart"] if self._rng.random() < 0.75 else []))
        for _ in range(2):
            yield self._apply("--prune")
            yield self._run_batch(0, *options)
        yield Step("run_batch_offline", options)

    def run_a_service(self) -> Iterator[Step]:
        yield self._apply("--prune")
        options = self._some("--cache service.cache", f"--secrets {FOLDER}", "--separator __")
        yield Step("start_service", (*options, *(check := self._some("--ready ./is-ready"))))
        yield self._apply("--prune", "--wait")
        if self._rng.random() < 0.5 and check:  # without a check, the previous release ends with the service
            yield self._apply("--prune", "--wait", port=TAKEN_PORT)
            yield self._apply("--prune", "--wait")
        yield Step("stop_service", ())

    def revert_automatically(self) -> Iterator[Step]:
        yield self._apply("--prune", "--wait")
        port = self._rng.choice((TAKEN_PORT, next(self._ports)))
        yield self._apply("--prune", "--auto-revert", "--stage-time", "1s", port=port)

    def _generate(self) -> Iterator[Step]:
        yield self._apply("--schema", "schema.json")
        yield self._set_password()
        yield Step("start_program", (self._rng.choice(MODELS),))
        tasks = [name for name in vars(_Team) if not name.startswith("_")]
        for name in self._rng.sample(tasks, len(tasks)):
            yield from getattr(self, name)()


def generate(seed: int) -> list[Step]:
    """Return every task once, in a random order and with random arguments."""
    return list(_Team(seed)._generate())
