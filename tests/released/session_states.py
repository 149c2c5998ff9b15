"""A scripted session in the states that a quiet system never shows: empty, in progress, paused, failed and offline.

The system has a head office (`c1`, with the program `a`) and one branch (`n1`, with the program `b`). Each program
notes its starts in a file. Every chapter begins and ends with all servers ready on the document in which both say
`calm`.
"""

from collections.abc import Callable
from typing import Any

from cryptography import x509

from tests.released import session_player, session_script, system
from tests.support import collectors

CFG = session_script.CFG
BRANCH, MOVED = "127.0.59.2", "127.0.59.3"
PROGRAM = 'echo "$1" >> "$OUT/$0.starts"; [ "$1" != broken ] && exec sleep 9999'
STAGED = "--stages server:n1 --stage-time 1s"
STATUS_COMMANDS = "status --exit-code | rollout status --exit-code | rollout show -o json"


class Script:
    """Plays the chapters."""

    def __init__(self, player: session_player.Player) -> None:
        self.player, self.system = player, player.system

    def play(self, count: int | None = None) -> None:
        """Play all chapters, or only the first `count`."""
        chapters: list[Callable[[], None]] = [
            self.empty,
            self.in_progress,
            self.paused,
            self.failed,
            self.locked,
        ]
        chapters += [
            self.offline,
            self.failed_stage,
            self.unconfirmed,
            self.migration,
            self.switchover,
        ]
        for chapter in chapters[:count]:
            self.player.chapter = chapter.__name__
            chapter()

    def document(self, name: str, word: str = "calm", *, branch: str = BRANCH, **sections: Any) -> Any:
        """Write `NAME.json`, in which both programs say `word`. They are ready unless the file `WORD.slow` exists."""
        ready = {"exec": ["test", "!", "-e", f"{self.system.root}/{word}.slow"]}
        shared = {
            "environment": {"OUT": str(self.system.root)},
            "ready": {"after": "1s"} if word == "broken" else ready,
        }
        programs = {role: {"params": {"command": ["sh", "-c", PROGRAM, role, word], **shared}} for role in "ab"}
        whole = session_script.document(self.player.address, **programs)
        whole["domains"]["branch"] = {"fqdn": "branch.acme.example"}
        whole["sites"]["north"] = {"type": "communication", "domains": ["branch"]}
        whole["servers"]["n1"] = {"interfaces": {"lan": branch}}
        whole["roles"] |= {relay: {"type": "ic", "order": 1} for relay in ("icc1", "icn1")}
        whole["structure"] = {
            "central": {"c1": ["mic1", "dc1", "ws1", "icc1", "a"]},
            "north": {"n1": ["icn1", "b"]},
        }
        self.player.write(f"{name}.json", whole | sections)
        return whole

    def starts(self) -> dict[str, list[str]]:
        files = {role: self.system.root / f"{role}.starts" for role in "ab"}
        return {role: file.read_text().split() if file.exists() else [] for role, file in files.items()}

    def started(self, word: str, roles: str = "ab") -> None:
        system.until(lambda: all(self.starts()[role][-1:] == [word] for role in roles), f"{roles} say {word}")

    def effects(self, name: str = "programs") -> None:
        """Record the starts of the programs since the last record. A crash loop counts as one start."""
        starts = self.starts()
        self.player.record(name, {role: _without_crash_loops(words) for role, words in starts.items()})
        for role in starts:
            (self.system.root / f"{role}.starts").write_text("")

    def calm(self) -> None:
        """End whatever is in progress, and return to the first document without recording anything."""
        self.system.run("migration", "cancel", "-y")
        self.system.run("rollout", "abort")
        system.until(lambda: self.system.do("apply", "calm.json", "-y"), "the system is calm")
        self.system.converged()
        for role in "ab":
            (self.system.root / f"{role}.starts").write_text("")

    def empty(self) -> None:
        self.player.commands("""
            history -o json | history --drafts -o json | roles -o json | rollback -y | apply --prepared -y | apply --withdraw -y
            kv get a/ --prefix -o json | kv del a/ --prefix -y -o json | kv lease list -o json | token list -o json
            status --exit-code | status --not-converged -o json | status --site nowhere | servers --not-converged -o json
        """)  # noqa: E501 verbatim text
        self.player.commands("""
            rollout show | rollout status --exit-code | rollout pause | rollout resume | rollout retry | migration show
            migration resume | confirm | logs x* | restart x* | switchover none -y | thaw
        """)
        self.player.request("GET", f"{CFG}/stages")
        line = self.system.ask("token", "create", "--server", "n1")
        place = ("--dir", self.system.directory("n1"), "--local-address", BRANCH)
        self.system.do("server", "join", line["line"], "--at", line["at"][0], *place)
        self.system.start("n1", BRANCH)
        self.document("calm")
        system.until(lambda: self.system.do("apply", "calm.json", "-y"), "the branch is added")
        self.calm()

    def in_progress(self) -> None:
        self.document("slow", "slow")
        gate = self.system.root / "slow.slow"
        gate.touch()
        self.player.command("apply slow.json -y --wait none")
        self.started("slow")
        self.player.command("status --exit-code")
        self.player.commands("rollout status --exit-code | rollout show | rollout pause | rollout abort")
        gate.unlink()
        self.system.converged()
        self.player.commands("history -o json | status --exit-code")
        self.effects()
        self.calm()

    def paused(self) -> None:
        collectors.wait_until_settled(self.system.run)
        self.document("new", "new")
        self.document("other", "other")
        self.player.commands(f"apply new.json -y {STAGED} | {STATUS_COMMANDS} | status -o json | servers -o json")
        self.player.commands("apply other.json -y | apply other.json --dry-run | rollout pause | rollout retry")
        self.effects("programs during the pause")
        self.player.command("rollout resume")
        self.started("new", "a")
        self.system.converged()
        self.player.commands(f"{STATUS_COMMANDS} | rollout abort | rollout resume")
        self.effects()
        self.calm()

    def failed(self) -> None:
        self.document("missing", roles=self._with_command(["no-such-program"]))
        self.player.command("apply missing.json -y")
        system.until(lambda: self.system.ask("sites")[-1]["sync"] not in {"converged", "applying"}, "n1 has failed")
        self.player.commands("status --exit-code | servers -o json | roles -o json")
        self.player.commands("rollout status --exit-code | rollout retry")
        self.player.commands("rollback -y -o json | status --exit-code")
        self.effects()
        self.calm()

    def _with_command(self, command: list[str]) -> Any:
        roles = self.document("calm")["roles"]
        roles["b"]["params"]["command"] = command
        return roles

    def locked(self) -> None:
        script = "(until [ -e asked ]; do sleep 0.1; done) >/dev/null 2>&1 & echo $! > pid"
        ran = self.system.run("kv", "lock", "deploy", "--", "sh", "-c", script)
        is_running = int((self.system.root / "pid").read_text()) in system.belonging(self.system.root)
        (self.system.root / "asked").touch()
        self.player.record("kv lock", {"exit": ran.code, "background process runs": is_running})
        self.system.do("admin", "add", "shop", "--no-password")
        self.system.do("admin", "token", "create", "shop", "--certificate", "shop")
        subject = x509.load_pem_x509_certificate((self.system.root / "shop/cert.pem").read_bytes()).subject
        self.player.record("certificate", {"subject": subject.rfc4514_string()})

    def offline(self) -> None:
        self.system.stop("n1")
        system.until(lambda: not self.system.ask("servers")[-1]["linked"], "n1 is offline")
        self.document("away", "away")
        self.player.commands("apply away.json -y | status --exit-code | servers -o json | apply away.json -y")
        self.player.commands("rollout status --exit-code | restart b a | restart ? | logs ? | logs b")
        self.effects("programs while n1 is offline")
        self.system.start("n1", BRANCH)
        self.started("away", "b")
        self.system.converged()
        # A starting server runs its stored revision unless the newer one arrives first.
        starts = self.system.root / "b.starts"
        starts.write_text(starts.read_text().removeprefix("calm\n"))
        self.effects()
        self.calm()

    def failed_stage(self) -> None:
        self.document("broken", "broken")
        self.player.commands("apply broken.json -y --stages server:n1,rest")
        self.player.commands("rollout status --exit-code | rollout resume | rollout abort -o json | rollout abort")
        self.started("calm", "b")
        self.system.converged()
        self.player.commands(STATUS_COMMANDS)
        self.effects()
        self.calm()

    def unconfirmed(self) -> None:
        self.document("trial", "trial", rollout={"stages": ["server:n1"], "stage_time": "1s"})
        self.player.commands("apply trial.json -y --confirm 10m | status --exit-code | rollout status --exit-code")
        self.effects("programs before the confirmation")
        self.player.commands("confirm | confirm")
        self.calm()

    def migration(self) -> None:
        self.document("moved", branch=MOVED)
        self.player.command("apply moved.json -y --step 1")
        self.system.converged()
        self.player.commands("status --exit-code | rollout status --exit-code | migration show -o json | rollout abort")
        self.calm()

    def switchover(self) -> None:
        command = "trap 'exit 1' TERM; echo active >> $OUT/$0.starts; while :; do sleep 0.2; done"
        roles = self.document("calm")["roles"]
        for order, role in enumerate("ab", 1):
            roles[role] |= {"group": "db", "order": order}
            roles[role]["params"] |= {
                "command": ["sh", "-c", command, role],
                "standby": ["sleep", "9999"],
                "synced": ["true"],
            }
        self.document("single", roles=roles | {"b": roles["b"] | {"enabled": False}})
        self.system.do("apply", "single.json", "-y")
        self.document("group", roles=roles)
        self.system.do("apply", "group.json", "-y")
        self.started("active", "a")
        collectors.wait_until_settled(self.system.run, standby_groups=["a"])
        if self.player.command("switchover db -y --timeout 60s") == 0:
            self.started("active", "b")
        self.player.record("programs", {"b was active": "active" in self.starts()["b"]})
        self.calm()


def _without_crash_loops(words: list[str]) -> list[str]:
    return [word for index, word in enumerate(words) if word != "broken" or words[index - 1 : index] != [word]]
