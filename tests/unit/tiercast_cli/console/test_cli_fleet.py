"""Every command that addresses several servers tolerates an offline server and takes the same selectors.

The commands run against the real coordinator handlers, with one connected and one offline server.
"""

import anyio.from_thread
import msgspec
import pytest

from tests.support import agent_status, builders, mic_world, terminal
from tiercast.api import base, job_messages, jobs
from tiercast.connection import api_client
from tiercast_cli.programs import jobs as jobs_command
from tiercast_core.document import model
from tiercast_core.propagation import operations

replace = msgspec.structs.replace
FINISHED = job_messages.Run("0" * 16, "request", 1.0, "succeeded", 0.5, 0, output_bytes=13)


class Fleet:
    """The coordinator of two sites. `shop-c` runs on c1, and `shop-n` on n1, which has gone offline."""

    place = "https://127.0.0.1:8443"

    def __init__(self, portal):
        self._portal = portal
        self.restarted = []
        portal.call(self._start)

    async def _start(self):
        self.world = mic_world.World()
        self.served, self.tree = await self.world.open()
        n1 = await self.world.enroll(self.served, "n1")
        self.document = labelled_document()
        code, answer = await self.world.apply(self.served, self.document)
        assert code == "", answer
        for server in (mic_world.FIRST, n1):
            self.tree.connect(server)
            self.tree.ack(server)
        self.tree.leave(n1)
        role = base.RoleView("shop-c", "process", "healthy", "ready", "r2", "", "")
        self.tree.answers = {
            "status": (
                "",
                agent_status.encoded({"nodes": [base.NodeView("shop", "running", 7, 0, (role,))]}),
            ),
            operations.LOG.name: ("", b'{"lines": [{"at": 1.0, "text": "shop is open"}], "next": "1.1"}'),
            operations.RESTART.name: ("", b""),
            operations.JOB_START.name: ("", b""),
            operations.JOB_RESULT.name: (
                "",
                msgspec.json.encode(job_messages.Result(FINISHED, "disk is fine\n")),
            ),
        }

    def apply(self, document):
        code, answer = self._portal.call(self.world.apply, self.served, document)
        assert code == "", answer

    def call(self, ask):
        route, request = terminal.understood(ask)
        code, answer = self._portal.call(self.world.ask, self.served, route.verb, request)
        if route.verb is base.Verb.RESTART and not code:
            self.restarted.append(request.role)
        return api_client.answered(400 if code else 200, msgspec.json.encode(answer))


def labelled_document():
    document = msgspec.to_builtins(builders.document())
    document.setdefault("templates", {})["shop"] = {"type": "process", "params": {"command": ["shop"]}}
    for role, site, server in (("shop-c", "central", "c1"), ("shop-n", "north", "n1")):
        document["roles"][role] = {"like": "shop"}
        document["roles"][f"df-{server}"] = {"type": "job", "params": {"command": ["df"]}}
        document["structure"][site][server] = [*document["structure"][site][server], f"df-{server}", role]
        document["sites"][site]["labels"] = {"region": site, "kind": "shop"}
    document["servers"]["c1"]["labels"] = {"region": "west"}
    return msgspec.convert(document, model.Document)


@pytest.fixture
def cli(tmp_path):
    with anyio.from_thread.start_blocking_portal() as portal:
        cli = terminal.Terminal(tmp_path)
        cli.system = Fleet(portal)
        yield cli


@pytest.mark.parametrize(
    ("command", "code", "reachable", "offline"),
    [
        ("restart shop*", 7, "shop-c on c1: ready", "): shop-n"),
        ("restart shop-n shop-c", 7, "shop-c on c1: ready", "): shop-n"),
        ("restart --like shop --at-once 2", 7, "shop-c on c1: ready", "): shop-n"),
        ("restart shop* --dry-run", 0, "shop-c", "n1 (offline for"),
        ("restart shop* --site north", 8, "", "): shop-n"),
        ("logs shop*", 7, "shop is open", "n1 (offline for"),
        ("logs shop-n shop-c", 7, "shop is open", "n1 (offline, does not respond): shop-n"),
        ("logs shop-n", 8, "", "n1 (offline, does not respond): shop-n"),
        ("run df*", 7, "df-c1 on c1: succeeded after 500 ms (exit code 0)\n  disk is fine", "): df-n1"),
        ("run * --at-once 1 -o json", 7, '"output": "disk is fine', '"state": "offline"'),
        ("run df* --when-back 24h", 7, "disk is fine", "1 queued"),
        ("run df* --dry-run", 0, "df-c1", "n1 (offline for"),
        ("run df* --site north", 8, "", "): df-n1"),
        ("jobs", 0, "df-c1", "server offline"),
        ("jobs --failed", 0, "no job is known to have failed", "may have newer results: n1"),
        ("maintenance --like shop --until 1h", 0, "c1", "n1"),
        ("servers --like shop", 0, "c1", "n1"),
        ("nodes --like shop", 0, "c1", "n1"),
        ("roles --like shop", 0, "shop-c", "shop-n"),
        ("sites", 0, "central", "north"),
        ("status -o wide", 0, "c1", "n1"),
    ],
)
def test_a_command_acts_on_reachable_servers_and_lists_the_others(cli, command, code, reachable, offline):
    done = cli.run(*command.split())
    assert done.exit == code, done
    assert reachable in done.out + done.stderr
    assert offline in done.out + done.stderr
    assert cli.system.restarted == (["shop-c"] if reachable.endswith("ready") else [])


@pytest.mark.parametrize(
    ("online", "next_run", "result", "following"),
    [
        (False, 90.0, "unknown", "unknown"),
        (False, 110.0, "never run", "in 10.0 s"),
        (True, 90.0, "never run", "10.0 s ago"),
    ],
)
def test_a_job_that_became_due_on_an_offline_server_may_have_run(online, next_run, result, following):
    row = jobs.JobRow("backup", "n1", "north", "@daily", online=online, reported=True, next_run=next_run)
    cells = dict(zip(jobs_command.HEAD, jobs_command._cells(row, 100.0), strict=True))
    assert (cells["RESULT"], cells["NEXT RUN"]) == (result, following)
    assert ("due 10.0 s ago" in cells["DETAIL"]) == (result == "unknown")


def test_selectors_narrow_each_other_and_listed_values_widen(cli):
    for selector, roles in {
        "--label region=west": ["shop-c"],
        "--label region=north": ["shop-n"],
        "--label region!=west --label kind": ["shop-n"],
        "--label kind=shop --site c*": ["shop-c"],
        "--on c1,n1": ["shop-c", "shop-n"],
        "--on c1 --site north": [],
    }.items():
        listed = cli.run("roles", "--like", "shop", "-o", "json", *selector.split()).json()
        assert ([row["role"] for row in listed["roles"]], listed["total"]) == (roles, len(roles)), selector
    assert cli.run("roles", "--like", "shop-c*", "-o", "name").out == "shop-c\n"


def test_a_selector_that_matches_nothing_suggests_a_close_name(cli):
    for selector, meant in {
        "--site nrth": "north",
        "--on c11": "c1",
        "--label regoin=west": "region",
        "--label region!=wset": "west",
        "--like shpo": "shop",
    }.items():
        for command in ("restart", "logs", "run df*", "jobs df*", "maintenance --until 1h"):
            done = cli.run(*command.split(), *selector.split())
            assert (done.exit, f"did you mean {meant!r}?" in done.stderr) == (1, True), (command, done)
    assert cli.system.restarted == []


def test_an_offline_server_is_described_by_the_revision_that_it_last_reported(cli):
    document = cli.system.document
    north = {**document.structure["north"], "n1": document.structure["north"]["n1"][:-1]}
    roles = {name: role for name, role in document.roles.items() if name != "shop-n"}
    cli.system.apply(replace(document, roles=roles, structure={**document.structure, "north": north}))
    described = cli.run("describe", "n1", "-o", "json").json()
    last = {role["role"]: (role["health"], role["revision"]) for role in described["last_roles"]}
    assert last["shop-n"] == ("healthy", described["server"]["revision"])
    assert "shop-n" not in described["server"]["roles"]
    text = cli.run("describe", "n1").out
    assert "shop-n" in text
    assert " ago" in text


def test_a_role_on_an_offline_server_points_to_its_last_known_state(cli):
    assert "`tiercast describe n1`" in cli.run("describe", "shop-n").stderr


def test_a_pattern_never_restarts_a_job(cli):
    assert cli.run("restart", "df*").exit == 1
    assert "df-c1" not in cli.run("restart", "--on", "c1", "--dry-run").out
    assert "df-c1" in cli.run("restart", "df-c1", "--dry-run").out


def test_an_empty_selector_is_an_error(cli):
    commands = [
        *(f"run df* {option}" for option in ("--site", "--on", "--label", "--like")),
        *(f"{name} --site" for name in ("status", "events", "freeze", "thaw", "bundle create", "sso map g viewer")),
        *("history --on", "roles --type", "audit --who", "rollout skip --on", "switchover db --to"),
        *("maintenance --until 1h", "admin remove ada --domain", "rollback --strand"),
    ]
    attempts = [(command, value) for command in commands for value in ("", " ", "central,", ",central")]
    attempts += [(command, "") for command in ("status", "status --context", "events --server", "admin token list")]
    for command, value in attempts:
        done = cli.run(*command.split(), value)
        assert (done.exit, "empty" in done.stderr) == (64, True), (command, done)


@pytest.mark.parametrize("sites", [("--site", "central", "--site", "north"), ("--site", "central, north")])
def test_repeated_options_add_up_and_spaces_are_ignored(cli, sites):
    for command in ("servers", "status", "run df* --dry-run"):
        done = cli.run(*command.split(), *sites)
        assert (done.exit, "c1" in done.out, "n1" in done.out + done.stderr) == (0, True, True), done


def test_several_sites_are_frozen_and_thawed_together_or_not_at_all(cli):
    def frozen():
        return [hold["site"] for hold in cli.run("freeze", "-o", "json").json()["holds"]]

    assert cli.run("freeze", "--site", "north,nroth", "--until", "1h", "-m", "count").exit == 1
    assert frozen() == []
    cli.run("freeze", "--site", "north,central", "--until", "1h", "-m", "count")
    assert sorted(frozen()) == ["central", "north"]
    cli.run("thaw", "--site", "north", "--site", "central")
    assert frozen() == []


def test_a_name_that_matches_nothing_is_reported_among_names_that_match(cli):
    for command, code in [
        ("restart shop* --site central,nroth", 1),
        ("restart shop* nroth*", 1),
        ("run df-c1 nroth", 1),
        ("maintenance --on c1,nroth --until 1h", 1),
        ("status --site central,nroth", 1),
        ("history --on c1,nroth", 1),
        ("events --on c1,nroth", 1),
        ("events --site central,nroth", 0),
        ("servers --site central,nroth -o json", 0),
        ("roles --type job,nroth", 0),
        ("jobs --on c1,nroth", 0),
    ]:
        done = cli.run(*command.split())
        assert (done.exit, "nroth" in done.stderr, cli.system.restarted) == (code, True, []), (command, done)
    for kind in ("servers", "nodes", "roles", "jobs", "past-events"):
        answer = cli.system.call(api_client.Ask(path=f"{api_client.CFG}/{kind}?site=central,+nroth"))
        assert answer.as_(dict)["unmatched"] == ["site=nroth"]
