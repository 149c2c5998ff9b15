"""The chain as the actions see it: its servers, the operator's document and command line, and the passing of time."""

import json
import math
import pathlib
import random
import re
import shlex

import msgspec
import yaml

from coordinator.releases.rollout.planning import trials
from tests.simulation.chain import database, document, naming, programs, promises, records, registry, servers
from tests.simulation.chain.promises import applications, forecasts
from tests.simulation.linux import kernel, standard_library
from tests.simulation.linux.kernel import KERNEL
from tests.simulation.linux.network import NETWORK
from tests.support import hints
from tiercast_cli import main
from tiercast_cli.console import session

COMMAND_S = 400.0
START_S = 60.0
POLL_S = 5.0
SYNC_S = 6.0
NOT_ALLOWED = 9
REFUSED = frozenset({1, 3, 4, 8, NOT_ALLOWED, 64})
"""The exit codes with which a command says that it has changed nothing."""


class Result(msgspec.Struct):
    status: int
    output: str
    errors: str

    def json(self):
        return json.loads(self.output)


class Sight(msgspec.Struct):
    """What the operator saw at the last `settle`. The servers and the rollout are empty if the coordinator did not
    respond.
    """

    servers: list = []
    rollout: dict = {}
    problems: list = []


class World:
    def __init__(self, chain, branches, tell):
        self.chain, self.tell = chain, tell
        self.branches = {branch.name: branch for branch in branches}
        self.document = document.first(chain, branches)
        """The operator's file, which has every change that was accepted."""
        self.first_names = {}
        """For each other name that a site, a role or a group has had, the name that steps and the checker use."""
        self.secrets = {}
        """The number of the change that has last set each secret."""
        self.team_token = ""
        """The token that may only deploy the signs, if the chain has grants."""
        self.releases = []
        self.servers = {}
        self.records = records.Records()
        self.checker = promises.Checker(self.records)
        self.databases = database.Databases(self)
        self.effects = 0
        """Counts the commands that were not rejected, the faults and the moves of the calendar."""
        self.checks_hints = False
        """Whether each option in a hint must belong to the running or to a quoted command."""
        self.sight = Sight()
        self.notes = {}
        """What a family of actions remembers between its steps, under a key of its choice."""
        self.desk = kernel.Machine("desk", "10.0.0.99")
        self.desk.site = "hq"
        self._repairs = {}
        self.checks_before_healing = {}
        """Checks that run just before the faults end, by name."""
        self.final_checks = []
        """Functions that return what is still wrong. After the faults, each must soon return nothing."""
        self._chores = []
        NETWORK.machines.append(self.desk)
        programs.install(self)
        trials.is_enabled = lambda _ctx: bool(chain.trials)

    # --- commands -------------------------------------------------------------------------------------------------

    def start(self, words, machine, name="command", given=b"", token=""):
        def run():
            console = session.here()
            if token:
                console.environment = {**console.environment, session.TOKEN: token}
            return main.run([str(word) for word in words], console)

        process = kernel.Process(machine, name)
        process.streams = standard_library.Streams(given)
        KERNEL.start(process, run)
        return process

    def tiercast(self, *words, on=None, given="", must=False, quiet=False, token=""):
        """Run a command, by default at the operator's desk, and let time pass until it exits. The team of the signs
        first tries its own commands with its own token.
        """
        if self.team_token and not (token or on or must) and applications.team_named(words) == "signs":
            result = self._as_team(words, given, quiet)
            if result is not None:
                return result
        machine = on or self.desk
        if not machine.is_on:
            return Result(8, "", "the machine is off")
        names = naming.current(self.document)
        words = [naming.translate(str(word), names) for word in words]
        if self.team_token and words[0] == "apply":  # the operator and the team share one file, which is never outdated
            words.append("--overwrite")
        line = shlex.join(words)
        self.tell(f"{'team' if token else machine.name}$ tiercast {line}")
        process = self.start(words, machine, given=given.encode(), token=token)
        if not KERNEL.run(COMMAND_S, lambda: self._has_ended(process)):
            raise records.BrokenPromiseError("P7", f"`tiercast {line}` does not end")
        texts = (process.streams.output, process.streams.errors)
        result = Result(process.status, *(naming.translate(text, self.first_names) for text in texts))
        self.effects += result.status not in REFUSED
        self.tell(f"exit {result.status}\n{result.errors}{'' if quiet or 'json' in words else result.output}".strip())
        assert not result.errors.startswith(("error: unknown option", "error: unknown command")), result.errors
        if self.checks_hints:
            hints.check(words, result.output + result.errors)
        if "an unexpected error occurred" in result.errors or "\n  request: " in result.errors:
            raise records.BrokenPromiseError("crash", f"`tiercast {line}`: {result.errors}")
        if must and result.status:
            raise records.BrokenPromiseError("P7", f"`tiercast {line}` failed: {result.errors}{result.output}")
        return result

    def _has_ended(self, process):
        """Return whether a command has ended. One that waits for its rollout has already printed whether that is a
        migration, which the checker must know before the programs restart.
        """
        last = self.records.requests[-1] if self.records.requests else None
        if last is not None and last.status is None and process.is_alive:
            applications.note_progress(last, process.streams.errors)
        return not process.is_alive

    @property
    def number(self):
        """The number of the next change."""
        return len(self.records.requests)

    def _as_team(self, words, given, quiet):
        """Run a command with the team's token. Return None if the team needs the operator, because the token is not
        allowed to run the command, or could not make it take effect on every server.
        """
        if words[0] in {"apply", "rollback"}:
            dry_run = self.tiercast(*words, "--dry-run", given=given, quiet=True, token=self.team_token)
            self.effects -= dry_run.status not in REFUSED
            if "only an administrator can end that wait" in dry_run.output + dry_run.errors:
                return None
        result = self.tiercast(*words, given=given, quiet=quiet, token=self.team_token)
        if result.status == NOT_ALLOWED and re.search("no (earlier )?grant for", result.errors):
            self._check_grant_is_not_lost()
        return None if result.status == NOT_ALLOWED else result

    def _check_grant_is_not_lost(self):
        """After a restore, the team keeps a grant that the active programs and the last stored sources all have."""
        if not any(one.kind == "restore" for one in self.records.requests):
            return
        history = self.tiercast("history", "--limit", "500", "-o", "json", quiet=True)
        for one in [] if history.status else history.json()["revisions"]:
            text = self.tiercast("show", one["version"][1], "--document", quiet=True).output
            is_source = "grants" in (yaml.safe_load(text) or {})
            if not (is_source or "TIERCAST_NO_NEW_PRIVILEGES" in text) or one["state"] == "prepared":
                return
            if is_source and one["state"] == "active":
                return  # the grant has become active since the command
            if is_source and one["state"] == "superseded" and one["outcome"]:
                raise records.BrokenPromiseError("P15", "the restore has taken the team's grant away")

    def request(self, kind, words, wanted=None, secrets=None, **how):
        """Run a command that changes what the servers should run, and tell the checker what it asks for."""
        wanted, secrets = wanted or self.document, self.secrets | (secrets or {})
        request = records.Request(
            number=self.number,
            kind=kind,
            words=[str(word) for word in words],
            at=KERNEL.now,
            document=wanted,
            programs=document.programs(wanted, secrets),
            records=self.records,
        )
        applications.assign(self.records, request)
        self.records.requests.append(request)
        as_json = ("-o", "json") if forecasts.has_forecast(request.words) else ()
        result = how.pop("run", self.tiercast)(*words, *as_json, **how)
        request.forecast = forecasts.read(result.output)
        request.is_refused, request.is_certain = result.status in REFUSED, result.status == 0
        request.output = result.output + result.errors
        if not request.is_refused and applications.ignores_shared_part(request):
            applications.use_active_timing(request, self.shown_document("active"))
        request.status = result.status  # until now, the checker postpones what depends on the response
        self.checker.answered(request)
        if not request.is_refused:
            self.document, self.secrets = wanted, secrets
        if moved := re.search(r"contexts with (\S+) .*: tiercast context servers (\S+)", result.output + result.errors):
            self.tiercast("context", "servers", *moved.groups())
        return result

    def apply(self, edit, options="", kind="apply", **how):
        """Apply the operator's document after the function `edit` has changed it. Do not wait for the rollout."""
        wanted = document.edited(self.document, edit)
        document.connect(wanted, self.chain)
        for name in document.secret_names(wanted):
            if (
                name not in self.secrets
                and not self.tiercast("secret", "put", name, "--no-wait", given="password 0").status
            ):
                self.secrets[name] = 0
        words = ("apply", self.write(wanted), "--yes", "--wait", "none", *shlex.split(options))
        return self.request(kind, words, wanted, **how)

    def write(self, wanted, file="chain.json"):
        """Write a document as the operator's file, and return the file's name."""
        self.first_names |= {name: first for first, name in naming.current(wanted).items()}
        pathlib.Path(file).write_text(document.written(wanted))
        return file

    def shown_document(self, revision):
        """Return the source of a revision. The result is None if the command fails, and empty if the source is lost."""
        shown = self.tiercast("show", revision, "--document", quiet=True)
        if shown.status:
            return None
        if "variables" not in shown.output:
            return {}
        try:
            return json.loads(shown.output)
        except json.JSONDecodeError:  # Tiercast writes YAML if it combines the sections of two files
            return yaml.load(shown.output, yaml.CSafeLoader)

    def role_of(self, process):
        role = process.environment["TIERCAST_ROLE"]
        return self.first_names.get(role, role)

    def upload(self, version):
        """Upload a release of the shop, if the chain uses artifacts."""
        if self.chain.artifacts:
            folder = pathlib.Path(f"release-{version}")
            folder.mkdir(exist_ok=True)
            (folder / "version").write_text(str(version))
            (folder / "code").write_bytes(random.Random(version).randbytes(programs.RELEASE_BYTES))
            if self.tiercast("artifact", "put", folder, "--name", f"shop/{version}").status == 0:
                self.releases.append(version)

    # --- servers --------------------------------------------------------------------------------------------------

    def add_machine(self, name, site, address):
        is_private = site in self.branches and self.branches[site].private
        self.servers[name] = servers.Server(self, name, site, address, site if is_private else "")
        return self.servers[name]

    def enroll(self, server):
        """Give a new machine an identity and start its server agent. If the head office is down, do so at the end."""
        identity = f"{server.directory}.identity"
        if self.tiercast("server", "enroll", server.name, "-o", identity).status == 0:
            server.enable("--identity", identity)
        else:
            self.at_end(lambda: self.enroll(server))

    def open(self, branch):
        self.branches[branch.name] = branch
        for name in branch.server_names:
            self.enroll(self.add_machine(name, branch.name, document.address(branch, name)))

    def servers_of(self, site):
        return [server for server in self.servers.values() if server.site == site]

    def found(self):
        """Set up the chain as the manual describes, and wait until it runs."""
        head = self.add_machine("hq1", "hq", document.HEAD_ADDRESS)
        NETWORK.names[document.PUBLIC_NAME] = document.HEAD_ADDRESS
        names = ("--name", "hq1", "--site", "hq", "--master-domain", "acme")
        head.tiercast("server", "init", *names, "--address", document.HEAD_ADDRESS, must=True)
        head.enable()
        self.wait(1.0)
        self.tiercast("login", "ada", "--ttl", "30d", "--password-stdin", given="a few secret words\n", must=True)
        for branch in list(self.branches.values()):
            self.open(branch)
        self.upload(0)
        self.apply(lambda _document: None, "--now", must=True)
        if not self.wait_for(START_S, lambda: self.checker.everything_serves(KERNEL.now)):
            raise records.BrokenPromiseError("P7", f"the chain does not start: {self.tiercast('status').output}")
        self.wait(SYNC_S if any(branch.databases > 1 for branch in self.branches.values()) else 1.0)
        for function in registry.FOUNDING:
            function(self)
        self._poll()

    # --- time and faults ------------------------------------------------------------------------------------------

    def wait(self, duration_s):
        KERNEL.run(duration_s)

    def wait_for(self, longest_s, is_done, pause_s=1.0):
        until = KERNEL.now + longest_s
        while not (done := is_done()) and KERNEL.now < until:
            self.wait(pause_s)
        return done

    def skip(self, duration_s):
        """Move the calendar of all machines forward, as if nothing had happened in that time."""
        self.records.walls.append((KERNEL.now, KERNEL.wall))
        KERNEL.skipped_s += duration_s
        self.effects += 1

    def disturb(self, kind, place, duration_s=0.0, repair=lambda: None):
        """Tell the checker about a fault of a server or a site. `repair` is called after the time, or at the end."""
        site, server = (place, "") if isinstance(place, str) else (place.site, place.name)
        disturbance = records.Disturbance(kind, site, server, KERNEL.now)
        self.records.disturbances.append(disturbance)
        self.effects += 1

        def end():
            if disturbance.ended_at == math.inf:
                self.tell(f"over: {kind} at {server or site}")
                disturbance.ended_at = KERNEL.now
                repair()

        self._repairs[disturbance] = end
        KERNEL.after(duration_s, end)
        return end

    def repair(self, site, server="", kinds=("line",)):
        """End faults before their time, by default those of a site's line."""
        for disturbance, end in list(self._repairs.items()):
            if (disturbance.site, disturbance.server) == (site, server) and disturbance.kind in kinds:
                end()

    def at_end(self, chore):
        """Let the operator call a function after the faults have ended."""
        self._chores.append(chore)

    def end_faults(self):
        self.tell("the faults end")
        for end in list(self._repairs.values()):
            end()
        self.await_coordinator()
        chores, self._chores = self._chores, []
        for chore in chores:
            chore()

    def await_coordinator(self):
        until = KERNEL.now + START_S
        while (result := self.tiercast("whoami")).status:
            if KERNEL.now > until:
                raise records.BrokenPromiseError("P7", f"the coordinator does not return: {result.errors}")
            self.wait(3.0)

    def _poll(self):
        self.checker.check_now(KERNEL.now)
        programs.check_releases(self)
        KERNEL.after(POLL_S, self._poll)
