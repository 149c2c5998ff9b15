"""A MIC that answers from a table, for tests of the API and the command line."""

from typing import Any

import msgspec

from tests.support import (
    builders,
    fake_mic_artifacts,
    fake_mic_backups,
    fake_mic_holds,
    fake_mic_kv,
    fake_mic_migration,
    fake_mic_people,
    fake_mic_prepare,
    fake_mic_programs,
    fake_mic_views,
)
from tiercast.api import base, compatibility, problems, remote, routes, secrets, servers, upgrades
from tiercast_core import names
from tiercast_core.document import schema

ACTIVE = names.Version(1, 42)
DIGEST = "d" * 64
FINDING = base.Fault(
    rule="S05",
    severity="error",
    path=("structure", "north", "n1", 1),
    message="role 'web9' does not exist",
    hint="did you mean 'web1'?",
    file="two-sites.yaml",
    line=4,
    column=9,
    text="    n1: [web9]",
    caret=9,
)
LATE = base.Blocking("n2", "north", "applying", "role web2 is not ready yet", 3.2)
AWAY = base.Blocking("n3", "north", "pending", "", 11400.0)
REVISION = base.RevisionView(ACTIVE, "active", DIGEST, 2048, "admin", "more web servers", 1_700_000_000.0, parent=41)


def rollout(state: str = "converged", **changes: Any) -> base.RolloutView:
    """A rollout of six servers on two sites."""
    plain = base.RolloutView(
        id="ro-7",
        version=ACTIVE,
        digest=DIGEST,
        state=state,
        ready=6,
        reachable=6,
        asked=6,
        elapsed_s=0.48,
        converged_after_ms=412.0 if state == "converged" else None,
        roles=14,
        sites=2,
        blocking=(),
        absent=(),
        index=9,
    )
    return msgspec.structs.replace(plain, **changes)


def server(name: str, site: str, sync: str = "converged", **changes: Any) -> base.ServerView:
    plain = base.ServerView(name, site, sync, "ready", "r42", True, "", None, roles=("web1", "web2"))
    health, progress = {"converged": ("healthy", "current"), "failed": ("failed", "")}.get(sync, ("", ""))
    presence = "online" if changes.get("linked", True) else "offline"
    condition = {"health": health, "progress": progress, "presence": presence}
    return msgspec.structs.replace(plain, **condition | changes)


STATUS = base.StatusView(
    version=ACTIVE,
    digest=DIGEST,
    rollout=rollout("failed", ready=4, reachable=5, blocking=(LATE,), absent=(AWAY,)),
    sites=(
        base.SiteView(
            "north",
            "failed",
            {"converged": 1, "failed": 1, "pending": 1},
            (
                server("n1", "north"),
                server("n2", "north", "failed", level="accepted", since_s=42.0, reason="role web2 exited with 1"),
                server("n3", "north", "pending", revision="r41", linked=False, since_s=11400.0, reason="no link"),
            ),
            health="failed",
            presence="online",
            ready=1,
        ),
        base.SiteView(
            "central",
            "converged",
            {"converged": 3},
            tuple(server(f"c{n}", "central") for n in (1, 2, 3)),
            health="healthy",
            progress="current",
            presence="online",
            ready=3,
        ),
        base.SiteView("south", "pending", {"pending": 2}, (), presence="offline"),
    ),
    parked=(server("spare1", "", "parked", level="", revision="", roles=()),),
    coordinator="active",
)
DESCRIBED = base.Described(
    server=server("n2", "north", "failed", level="accepted", since_s=42.0, reason="role web2 exited with 1"),
    address="10.2.0.12",
    boot=3,
    accepted="r42",
    parent="icn1 at 10.2.0.11:7402",
    nodes=(
        base.NodeView(
            "web1@10.2.0.12",
            "running",
            4711,
            0,
            (base.RoleView("web1", "process", "healthy", "ready", "r42", "", ""),),
        ),
        base.NodeView(
            "web2@10.2.0.12",
            "backing off",
            0,
            3,
            (base.RoleView("web2", "process", "failed", "accepted", "r41", "exited", "exited with 1"),),
        ),
    ),
    reason="",
)
PLANNED = base.Planned(
    verdict="direct",
    base=names.Version(1, 41),
    base_digest="b" * 64,
    digest=DIGEST,
    text="plan: r41 -> two-sites.yaml\n  start    web2 on n2\n1 to start\n",
    plan=msgspec.Raw(b'{"verdict":"direct"}'),
)
GOOD: dict[str, Any] = {
    base.Verb.UPLOAD: base.Uploaded("d-7f3a", True, DIGEST, 2048, ()),
    base.Verb.VALIDATE: base.Validated(True, ()),
    base.Verb.PLAN: PLANNED,
    base.Verb.APPLY: base.Applied(ACTIVE, DIGEST, "ro-7", False, "plan: start web2\n"),
    base.Verb.ROLLBACK: base.Applied(names.Version(1, 43), "b" * 64, "ro-8", False, "plan: stop web2\n"),
    base.Verb.ROLLOUT: rollout(),
    base.Verb.STATUS: STATUS,
    base.Verb.DESCRIBE: DESCRIBED,
    base.Verb.HISTORY: base.HistoryView(
        (
            REVISION,
            msgspec.structs.replace(
                REVISION,
                version=names.Version(1, 41),
                state="superseded",
                parent=0,
                digest="b" * 64,
                message="first",
                outcome="converged",
            ),
        ),
        0,
        back=41,
    ),
    base.Verb.SHOW: base.Shown(REVISION, (base.File("two-sites.yaml", "schema: tiercast/1  # ours\n"),)),
    base.Verb.ENROLL: base.Enrolled(
        "s-1", "PEM", "PEM", b"trust", b"admission", "cluster", (("c1", "10.1.0.11", 7401),)
    ),
    **fake_mic_kv.GOOD,
    **fake_mic_prepare.GOOD,
    **fake_mic_holds.GOOD,
    **fake_mic_artifacts.GOOD,
    **fake_mic_backups.GOOD,
    base.Verb.NOTIFY_TEST: problems.Tested("ops", False, "it responded with HTTP status 404"),
    base.Verb.UPGRADE: base.Applied(ACTIVE, DIGEST, "ro-7", False, "plan: upgrade n1\n"),
    base.Verb.UPGRADE_STATUS: upgrades.UpgradeView(
        "0.4.1", "0.4.0", 0, (upgrades.ServerRelease("n1", "north", upgrades.UNMANAGED, "0.4.0"),)
    ),
    base.Verb.UPGRADE_RELEASE: upgrades.Release("0.4.1", "tiercast-release/0.4.1", "c" * 64),
    base.Verb.DOWNGRADE: compatibility.Downgrade(
        "0.2.0", (compatibility.Obstacle("prepared", "revision 43 is prepared", "withdraw it"),)
    ),
    **fake_mic_migration.GOOD,
    **fake_mic_views.GOOD,
    base.Verb.LINE_CREATE: servers.LineMade(
        "0a1b2c3d4e5f",
        f"tc1.{'c' * 64}.0a1b2c3d4e5f.{'5' * 64}",
        "n1",
        1_790_003_600.0,
        ("10.1.0.11:7401",),
    ),
    base.Verb.LINES: servers.Lines(
        (
            servers.LineView("0a1b2c3d4e5f", "open", "n1", "", "admin", 1_790_000_000.0, 1_790_003_600.0),
            servers.LineView(
                "001122334455", "used", "n2", "5e6f7a8b9c0d1e2f", "admin", 1_789_000_000.0, 1_789_003_600.0
            ),
        )
    ),
    base.Verb.LINE_REVOKE: servers.LineView(
        "0a1b2c3d4e5f", "revoked", "n1", "", "admin", 1_790_000_000.0, 1_790_003_600.0
    ),
    base.Verb.ACCEPT: servers.Seat("5e6f7a8b9c0d1e2f", "n9", "parked"),
    base.Verb.EXPEL: servers.Seat("5e6f7a8b9c0d1e2f", "n2", "expelled", "north"),
    base.Verb.BASIS: base.Basis(""),
    base.Verb.SCHEMA: base.SchemaView(schema.json_schema(builders.CATALOGUE)),
    base.Verb.WHOAMI: base.Who("admin", "administrator", "cluster"),
    base.Verb.SECRETS: secrets.Listing((secrets.Listed("db/b001", 2, (1, 2), 3, "admin", 1_790_000_000.0),)),
    base.Verb.SECRET_STATUS: secrets.Status(
        (
            secrets.Use("db/b001", "n1", "web1", 2, 2, "current", True),
            secrets.Use("db/b001", "n2", "web2", 1, 2, "outdated", False),
        )
    ),
    base.Verb.SECRET_PUT: secrets.Stored("db/b001", 1, False),
    base.Verb.SECRET_APPLY: secrets.FolderApplied(),
    base.Verb.SECRET_ROTATE: secrets.Rotated((secrets.NewVersion("db/b001", 3, False),)),
    base.Verb.SECRET_REMOVE: secrets.Removed("db/b001", 2),
    base.Verb.SECRET_REVEAL: secrets.Value("db/b001", 2, b"\xffvalue"),
    base.Verb.REVEAL_FOLDER: secrets.Folder(state="1", values=(secrets.Value("db/b001", 2, b"value"),)),
    base.Verb.EXEC_TARGETS: remote.Targets((remote.Target("n1", "north", True, "support"),)),
    base.Verb.EXEC_START: remote.Sessions((remote.Session("n1", "running"),)),
    base.Verb.EXEC_OPEN: remote.Sessions((remote.Session("n1", "running"),)),
    base.Verb.EXEC_READ: remote.Sessions((remote.Session("n1", "succeeded", b"up\n", 3, exit_code=0),)),
    base.Verb.EXEC_PUT: remote.Sessions((remote.Session("n1", "running"),)),
    base.Verb.EXEC_CONNECT: remote.Sessions((remote.Session("n1#1", "running"),)),
    base.Verb.EXEC_SEND: remote.Sent({"n1": remote.Accepted(1)}),
    base.Verb.EXEC_INPUT: remote.Typed(1),
    **fake_mic_people.GOOD,
    **fake_mic_programs.GOOD,
}


class FakeUpstream:
    """Records its requests; `answers` has a result by verb: a struct, a `Problem` or an exception."""

    may_wait = 512

    def __init__(self) -> None:
        self.answers: dict[str, Any] = dict(GOOD)
        self.calls: list[tuple[str, base.Call]] = []

    async def ask(self, verb: str, data: bytes) -> tuple[str, bytes]:
        self.calls.append((verb, msgspec.msgpack.decode(data, type=base.Call)))
        answer = self.answers[verb]
        if isinstance(answer, list):
            answer = answer.pop(0) if len(answer) > 1 else answer[0]
        if isinstance(answer, Exception):
            raise answer
        if isinstance(answer, tuple):
            return answer
        if isinstance(answer, base.Problem):
            return answer.code, msgspec.json.encode(answer)
        return "", msgspec.json.encode(answer)

    def body(self, index: int = -1) -> Any:
        """Body of a request, as plain values."""
        return msgspec.json.decode(self.calls[index][1].body)

    def decoded_request(self, index: int = -1) -> msgspec.Struct:
        """A request as MIC decodes it."""
        verb, call = self.calls[index]
        return msgspec.json.decode(call.body, type=routes.BY_VERB[base.Verb(verb)].request)
