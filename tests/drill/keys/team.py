"""Runs commands as a team does in the drill for keys: with a token that has only the scopes for its own folders."""

import functools
import json
import subprocess

from bench.demo import cluster
from tests.support import outage_system
from tiercast.connection import contexts


class Team:
    def __init__(self, system, name, *scopes):
        self._system, world = system, system.world
        file = world.root / f"{name}.context"
        self.inside = [*world.inside[outage_system.OPERATOR], "env", f"{contexts.VARIABLE}={file}"]
        """The words that start a program on the operator's machine, with the team's token."""
        create = ("admin", "token", "create", name, *(f"--scope={scope}" for scope in scopes))
        token = system.wait(lambda: world.run(*create).last, f"a token of {name}")
        known = contexts.read(world.context_file)
        admin = known.contexts[known.current]
        contexts.write_context(file, name, admin.server, admin.ca.encode(), token)

    def kv(self, *words):
        """Run a subcommand of `kv`, and return its `CompletedProcess`."""
        return self.run(cluster.command(), "kv", *words)

    def run(self, *words):
        command = [*self.inside, *words]
        environment = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "HOME": str(self._system.world.root)}
        options = {"stdin": subprocess.DEVNULL, "capture_output": True, "text": True, "env": environment}
        return subprocess.run(command, timeout=self._system.within_s, check=False, **options)

    @functools.cached_property
    def _help(self):
        return self._system.world.run("kv", "apply", "--help").out

    def offered(self, *options):
        """Return those options of `kv apply` that the release under test has."""
        return tuple(option for option in options if option in self._help)

    def retry(self, *words, codes=(0,)):
        """Repeat a subcommand of `kv` until it exits with one of the codes."""
        runs = []

        def has_ended():
            runs.append(self.kv(*words))
            return runs[-1].returncode in codes

        self._system.wait(has_ended, lambda: f"`kv {' '.join(words)}`, which printed {runs[-1].stderr!r}")
        return runs[-1]

    def prepare_apply(self, name, prefix, text, schema):
        """Save a settings file and its schema under a name, and return the words that apply them."""
        file, schema_file = (self._system.world.root / f"{name}.{kind}" for kind in ("yaml", "schema.json"))
        file.write_text(text, encoding="utf-8")
        schema_file.write_text(json.dumps(schema), encoding="utf-8")
        return ("apply", str(file), prefix, "--schema", str(schema_file), "--prune", "--yes")
