"""The machines of the drill, the operator's command line, and the document that the operator maintains."""

import contextlib
import dataclasses
import functools
import json
import os
import pathlib
import re
import shutil
import signal
import subprocess
import sys
import time
import uuid

import yaml

from tests.drill import network, record, shop, witnesses
from tests.support import conditions

MANUAL = pathlib.Path(__file__).resolve().parents[2] / "docs" / "how-to" / "standbys.md"
COORDINATOR = "hq1"
SIGNS_USER = "daemon"
ZONES = {"north": 0, "south": 12, "east": 6}
"""The offset of each branch's time zone from UTC, in hours."""
_BOOT = (
    'mount --bind "$0" /proc/sys/kernel/random/boot_id && mount -t tmpfs -o mode=755 none /run '
    '&& mount -t tmpfs none /dev/shm && exec "$@"'
)


class SetupError(Exception):
    """The drill could not reach the state from which a step starts."""


@dataclasses.dataclass
class Branch:
    """A branch as the operator has described it. Servers a and b run the shop, and the database starts on a."""

    name: str
    size: int
    relays: int
    standby_order: int = 0
    """The `order` of the database on b, or 0 if there is none. The database on a has the order 2."""
    stop_timeout_s: int = 5
    release: str = "1"
    password: str = "password-1"
    printer_driver: int = 0
    """The version of a program that runs only on b, or 0 if the branch has no such program."""
    job_server: str = "a"
    more_roles: dict = dataclasses.field(default_factory=dict)
    """Roles with `run_on` that a step has added."""
    till_port: int = 0
    """The port of a till that a program of the signs calls from another server, or 0 if the branch has neither."""

    @property
    def servers(self):
        return [f"{self.name}-{letter}" for letter in "abcde"[: self.size]]

    @property
    def addresses(self):
        return {server: network.address(self.name, number) for number, server in enumerate(self.servers, 1)}

    @property
    def pair(self):
        return dict(list(self.addresses.items())[:2])

    def written(self, *, has_signs=False):
        timing = {"lease": f"{self.stop_timeout_s + 10}s", "stop": {"timeout": f"{self.stop_timeout_s}s"}}
        roles = {"shop1": {"like": "shop"}, "shop2": {"like": "shop"}, "report": {"like": "report"}}
        roles["db1"] = {"like": "single-redis", "params": {"stop": timing["stop"]}}
        structure = {
            "a": ["shop1", "db1"],
            "b": ["shop2"],
            **{name: [] for name in "cde"[: self.size - 2]},
        }
        structure[self.job_server].append("report")
        if self.standby_order:
            roles["db1"] = {"like": "redis", "group": "db", "order": 2, "params": timing}
            roles["db2"] = {**roles["db1"], "order": self.standby_order}
            structure["b"].append("db2")
        if self.printer_driver:
            params = {"command": ["sleep", "infinity"], "environment": {"DRIVER": str(self.printer_driver)}}
            roles["printer"] = {"type": "process", "params": params}
            structure["b"].append("printer")
        for letter in "ab" if has_signs else ():
            roles[f"sign-{letter}"] = {"like": "sign"}
            structure[letter].append(f"sign-{letter}")
        if self.till_port:
            server = [os.path.realpath(sys.executable), "-IS", "-m", "http.server", str(self.till_port)]
            roles["till"] = {
                "type": "process",
                "params": {"command": server, "ready": {"tcp": self.till_port}},
            }
            environment = {"VERSION": "{port:till}", "SUFFIX": ".call"}
            roles["panel"] = {"like": "sign", "params": {"environment": environment}}
            structure["a"].append("till")
            structure["b"].append("panel")
        for order, letter in enumerate("ab"[: self.relays], 1):
            roles[f"ic{order}"] = {"type": "ic", "order": order}
            structure[letter].append(f"ic{order}")
        return {
            "type": "communication", "domains": ["branch"], "network": "private",
            "timezone": f"Etc/GMT-{ZONES[self.name]}", "variables": {"release": self.release},
            "servers": {server[-1]: address for server, address in self.addresses.items()},
            "roles": roles | self.more_roles, "structure": structure,
        }  # fmt: skip


def until(condition, seconds):
    """Return whether the condition came true within the time."""
    end = (started_at := time.monotonic()) + seconds
    while not condition():
        if time.monotonic() > end:
            return False
        time.sleep(min(0.25 + 2 * (time.monotonic() - started_at), 3.0))  # a condition that runs a command is costly
        started_at = time.monotonic()
    return True


class Chain:
    """A head office and its branches. The drill reaches Tiercast only through `run`."""

    def __init__(self, program, root, *, verbose):
        self.program, self.root, self.verbose = str(program), root, verbose
        self.branches, self.clients, self.writers, self.customers = {}, {}, {}, {}
        self.coordinators = [COORDINATOR]
        self.stand_in = ""
        """The server that has taken over the coordinator and the web role from the first one, if any."""
        self.record = record.Record(root / "journals")
        self.lines = {}
        """The state of each line that is not up."""
        self.off = set()
        self.unreplicated = set()
        self.job_secrets = {}
        self.uplink = ""
        self.signs = ""
        """The version of the application `signs`, or an empty string if the document declares no application."""
        self.signs_token = ""
        """The token that may only deploy the signs, or an empty string if they have no grant."""
        self.builder, self.launchers = None, {}
        """The builder of Tiercast's own releases, and the launcher of each server that runs from a release."""
        self.notes = {}
        """What one action leaves for a later one."""
        self._agents, self._releases = {}, 0
        self._environment = {
            "PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "HOME": str(root), "LC_ALL": "C.UTF-8", "COLUMNS": "200",
            "TIERCAST_CONTEXT_FILE": str(root / "contexts.yaml"), "TIERCAST_DEFAULT_USER": "root",
            "TIERCAST_QUICK_READINESS": "1",
        }  # fmt: skip

    # --- the command line -----------------------------------------------------------------------------------------

    def run(self, *words, on=None, text=None, token=""):
        """Run `tiercast` at the operator's desk, or on a server with that server's data directory."""
        words = [*map(str, words), *(("--dir", str(self.root / on)) if on else ())]
        environment = self._environment | ({"TIERCAST_TOKEN": token} if token else {})
        done = subprocess.run(
            [*network.inside(on or network.HEAD_OFFICE), self.program, *words],
            input=text or "", capture_output=True, text=True, env=environment, cwd=self.root, check=False, timeout=400,
        )  # fmt: skip
        output = f"$ tiercast {' '.join(words)}\n{done.stdout}{done.stderr}exit {done.returncode}\n"
        with (self.root / "commands.log").open("a", encoding="utf-8") as log:
            log.write(f"[{self.record.clock()}] {output}")
        if self.verbose:
            print(output, flush=True)
        if "Traceback" in done.stderr or "unexpected error" in done.stderr:
            self.record.violations.append(f"P7: `tiercast {' '.join(words)}` crashed: {done.stderr[-300:]}")
        return done

    def begin(self, *words, variables=None):
        """Start `tiercast` at the operator's desk, and return its process."""
        with (self.root / "commands.log").open("ab") as log:
            return subprocess.Popen(
                [*network.inside(network.HEAD_OFFICE), self.program, *words],
                stdin=subprocess.DEVNULL, stdout=log, stderr=log, cwd=self.root,
                env=self._environment | (variables or {}),
            )  # fmt: skip

    def must(self, *words, **how):
        done = self.run(*words, **how)
        if done.returncode:
            raise SetupError(f"`tiercast {' '.join(map(str, words))}`: {done.stdout}{done.stderr}")
        return done.stdout

    @functools.cached_property
    def no_wait(self):
        """The options for a write of keys that must not depend on servers and programs. Release 0.12.0 needs none."""
        return ("--urgent", "--no-wait") if "--urgent" in self.run("kv", "put", "--help").stdout else ()

    def apply(self, *options, wait="20s", token=""):
        (self.root / "chain.json").write_text(json.dumps(self._document()), encoding="utf-8")
        if self.signs_token:  # the team and the operator share this file
            options = (*options, "--overwrite")
        return self.run("apply", "chain.json", "--yes", "--timeout", wait, *options, token=token)

    def _document(self):
        example = re.search(r"```yaml\n(.*?)```", MANUAL.read_text(encoding="utf-8"), re.DOTALL)[1]
        redis = yaml.safe_load(example)["templates"]["redis"]
        redis["params"]["secrets"] = {"db": {"from": "db/{site}"}}
        redis["params"]["files"]["redis.conf"] += "user shop on >{secret_value:db} +ping\n"
        single = {name: redis["params"][name] for name in ("user", "command", "files", "ready", "secrets")}
        core = {f"{kind}1": {"type": kind, "order": 1} for kind in ("mic", "dc", "ws", "ic")}
        head_office = {COORDINATOR: list(core)}
        for order, server in enumerate(self.coordinators[1:], 2):
            added = {f"{kind}{order}": {"type": kind, "order": order} for kind in ("mic", "ws")}
            core, head_office[server] = core | added, list(added)
        if self.stand_in:
            head_office = {COORDINATOR: ["dc1", "ic1"], self.stand_in: ["mic1", "ws1"]}
        shop_params = {
            "command": [os.path.realpath(sys.executable), "-IS", "{artifact:app}/shop.py"],
            "artifacts": {"app": "shop/{var:release}"},
            "secrets": {"db": {"from": "db/{site}", "environment": "PASSWORD"}},
            "environment": {"JOURNAL": f"{self.record.journals}/{{server}}"},
            "ready": {"tcp": shop.PORT},
        }
        report = {
            "type": "job",
            "params": {"command": ["cat", "{artifact:app}/RELEASE"], "artifacts": shop_params["artifacts"]},
        }
        if self.job_secrets:
            report["params"]["secrets"] = self.job_secrets
        sites = {name: branch.written(has_signs=bool(self.signs)) for name, branch in self.branches.items()}
        return {
            "schema": "tiercast/2",
            "general": {"master_domain": "acme"},
            "domains": {"acme": {"fqdn": "acme.example"}, "branch": {"fqdn": "branch.acme.example"}},
            "keys": {"publish": ["flags/"], "outbox": ["sales/{site}/{server}/"]},
            "templates": {"redis": redis, "single-redis": {**redis, "params": single},
            "shop": {"type": "process", "params": shop_params}, "report": report},
            "sites": {network.HEAD_OFFICE: {"type": "master_communication", "domains": ["acme"],
            **({"uplink": self.uplink} if self.uplink else {})}, **sites},
            "servers": {name: {"interfaces": {"lan": network.address(network.HEAD_OFFICE, number)}} for number,
            name in enumerate(head_office, 1)},
            "roles": core,
            "exec": {"user": "nobody"},
            "structure": {network.HEAD_OFFICE: head_office},
            **({"applications": {"signs": self._signs()}} if self.signs else {}),
            **({"grants": {"signs": {"users": [SIGNS_USER]}}} if self.signs_token else {}),
        }  # fmt: skip

    def _signs(self):
        script = (
            'echo "$VERSION" >> "$JOURNAL$SUFFIX.signs"; [ "$VERSION" = "$(basename "$VERSION" '
            '-broken)" ] && exec sleep infinity'
        )
        environment = {"VERSION": "{var:version}", "JOURNAL": f"{self.record.journals}/{{server}}"}
        sign = {"type": "process", "params": {"command": ["sh", "-c", script], "environment": environment}}
        if self.signs_token:
            sign["params"]["user"] = SIGNS_USER
        return {"variables": {"version": self.signs}, "templates": {"sign": sign}}

    def build_release(self, suffix=""):
        self._releases += 1
        release = f"{self._releases}{suffix}"
        folder = self.root / "releases" / release
        folder.mkdir(parents=True)
        shutil.copy(shop.__file__, folder)
        (folder / "RELEASE").write_text(release, encoding="utf-8")
        (folder / "data").write_bytes(os.urandom(100_000))
        self.upload(release)
        return release

    def upload(self, release):
        self.must("artifact", "put", self.root / "releases" / release, "--name", f"shop/{release}")

    # --- machines -------------------------------------------------------------------------------------------------

    def start_head_office(self):
        network.add_backbone()
        network.add_site(network.HEAD_OFFICE, 1)
        network.add_machine(COORDINATOR, network.HEAD_OFFICE, 1)
        where = ("--address", network.address(network.HEAD_OFFICE, 1), "--site", network.HEAD_OFFICE)
        self.must("server", "init", "--name", COORDINATOR, *where, "--master-domain", "acme", on=COORDINATOR)
        self.power_on(COORDINATOR)
        self.wait_for_head_office()
        self.build_release()

    def wait_for_head_office(self):
        if not until(lambda: self.run("history").returncode == 0, 120):
            raise SetupError("the head office does not respond")

    def prepare_branch(self, branch):
        """Build the branch's network, join its servers and store its password. The next apply opens it."""
        network.add_site(branch.name, 2 + list(ZONES).index(branch.name))
        for number, server in enumerate(branch.servers, 1):
            network.add_machine(server, branch.name, number)
            self.join(server)
        self.must("secret", "put", f"db/{branch.name}", text=branch.password)
        self.branches[branch.name] = branch
        self.record.open(branch)
        self.clients[branch.name] = witnesses.Client(branch.name, branch.pair)
        self.writers[branch.name] = witnesses.Writer(branch.name, branch.pair)
        self.customers[branch.name] = witnesses.Customer(self.clients[branch.name], self.writers[branch.name])
        for kind in (self.clients, self.writers, self.customers):
            kind[branch.name].start()

    def join(self, server):
        token = next(
            word for word in self.must("token", "create", "--server", server).split() if word.startswith("tc1.")
        )
        addresses = [network.address(network.HEAD_OFFICE, 1 + at) for at in range(len(self.coordinators))]
        self.must("server", "join", token, *(f"--at={address}:7401" for address in addresses), on=server)
        self.power_on(server)

    def power_on(self, server):
        """Start a server as after a reboot, with a new boot id and with nothing in memory-backed folders."""
        boot_id = self.root / f"{server}.boot"
        boot_id.write_text(f"{uuid.uuid4()}\n", encoding="utf-8")
        command = [
            "unshare",
            "--mount",
            "sh",
            "-c",
            _BOOT,
            boot_id,
            self.launchers.get(server, self.program),
            "server",
            "run",
            "--dir",
            self.root / server,
        ]
        self._start_agent(server, command)
        self.off.discard(server)

    def kill_agent(self, server):
        """Kill only the server agent, and start it again as a service manager would. The server must have
        no launcher.
        """
        agent = self._agents[server]
        with pathlib.Path(f"/proc/{agent.pid}/ns/mnt").open("rb") as mounts:
            agent.kill()
            agent.wait()
            entered = ["nsenter", f"--mount=/proc/self/fd/{mounts.fileno()}"]
            command = [*entered, self.program, "server", "run", "--dir", self.root / server]
            self._start_agent(server, command, [mounts.fileno()])

    def _start_agent(self, server, command, descriptors=()):
        with (self.root / f"{server}.log").open("ab") as log:
            self._agents[server] = subprocess.Popen(
                [*network.inside(server), *command],
                stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=self._environment, pass_fds=descriptors,
            )  # fmt: skip

    def send_signal(self, server, number):
        """Signal every process of a machine, and return whether there was any."""
        running = network.processes(server)
        for process in running:
            with contextlib.suppress(ProcessLookupError):
                os.kill(process, number)
        return bool(running)

    def freeze(self, server):
        for process in sorted(network.processes(server)):
            with contextlib.suppress(ProcessLookupError):
                conditions.stopped([process])

    def power_off(self, server):
        self.off.add(server)
        self.freeze(server)  # so that no process sees another one die
        until(lambda: not self.send_signal(server, signal.SIGKILL), 30)
        self._agents.pop(server).wait()

    def power_off_all(self):
        """This includes the servers of a branch that has been closed."""
        for server in list(self._agents):
            self.power_off(server)

    def is_calm(self, site):
        """Whether a branch has its line, its machines and its replication."""
        return site not in {*self.lines, *self.unreplicated} and not self.off & set(self.branches[site].servers)
