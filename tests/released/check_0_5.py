"""The steps that check `chain`, the fixture of 0.5.0: a head office, and a branch of two servers after a power cut.

- The head office holds outbox entries, of which one was taken, and the branch holds undelivered ones and a newer
  report.
- A program and a standby group with a `data_directory` were renamed, and the second instance is active.
- A receiver has been told of a failed job.
- A rollout with a policy from both options and the document waits for the branch's weekly window.
"""

import contextlib
import http.server
import json
import pathlib
import threading
from collections.abc import Iterator
from typing import Any

from tests.released import check_0_1, check_0_2, check_0_3, check_0_4, fixture, system

NEUTRAL_ROOT = "/srv/tiercast"
RECEIVER = ("127.0.69.1", 9093)


def relocate(root: pathlib.Path, old: str, new: str) -> None:
    """Replace a text in the servers' notes about their programs and their clock, and in the links to their data.
    Some notes hold paths in hexadecimal.
    """
    patterns = ("*/clock", "*/jobs/**/*", "*/nodes/**/*", "*/run/members.json", "*/state/*/files/.*")
    for path in (one for pattern in patterns for one in root.glob(pattern) if one.is_file()):
        content = path.read_bytes()
        for before, after in ((old, new), (old.encode().hex(), new.encode().hex())):
            content = content.replace(before.encode(), after.encode())
        if content != path.read_bytes():
            path.write_bytes(content)
    for link in [path for path in root.glob("*/nodes/*/*") if path.is_symlink()]:
        target = str(link.readlink())
        link.unlink()
        link.symlink_to(target.replace(old, new))


@contextlib.contextmanager
def receiver() -> Iterator[list[dict[str, Any]]]:
    """Run the webhook, and yield the list of the alerts about the job `export` that it receives."""
    alerts: list[dict[str, Any]] = []

    class Webhook(http.server.BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            message = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            for alert in (one for one in message["alerts"] if one["labels"].get("role") == "export"):
                kept = {key: alert[key] for key in ("status", "labels", "startsAt", "fingerprint")}
                alerts.append(kept | {"groupKey": message["groupKey"]})
            self.send_response(200)
            self.end_headers()

        def log_message(self, *_: object) -> None:
            pass

    with http.server.HTTPServer(RECEIVER, Webhook) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield alerts
        finally:
            server.shutdown()


def values(running: system.System, prefix: str) -> list[str]:
    return [item["value"] for item in running.ask("kv", "get", prefix, "--prefix")["items"]]


def _wait_for_values(check: fixture.Check, prefix: str, wanted: list[str]) -> None:
    with contextlib.suppress(system.WrongError):
        system.until(lambda: values(check.system, prefix) == wanted, prefix)
    check.same(wanted, values(check.system, prefix), f"the values under {prefix}")


def unpacked(check: fixture.Check) -> None:
    relocate(check.system.root, NEUTRAL_ROOT, str(check.system.root))
    for path in check.system.root.glob("*/outbox/*/*"):  # delivered entries expire by the times of their files
        path.touch()
    check_0_4.outside_the_window(check)


def stored_keys(check: fixture.Check) -> None:
    """While the branch is off, the head office has the entries that nobody has taken, and the last report."""
    _wait_for_values(check, "sales/", ["second", "third"])
    _wait_for_values(check, "status/", ["open"])


def identities(check: fixture.Check) -> None:
    """The renamed roles start in their old state directories, and the same instance is active."""
    for folder, role in (("notes", "started"), ("db1", "standby"), ("db2", "active")):
        system.until(lambda f=folder, r=role: check_0_3.new_lives(check, f)[-1:] == [r], f"{role} in {folder}")
    check.same(False, "active" in check_0_3.new_lives(check, "db1"), "whether the old standby has been active")
    folders = sorted(path.parent.name for path in check.system.root.glob("*/state/*/lives"))
    check.same(sorted(check.manifest["lives"]), folders, "state directories")


def outbox(check: fixture.Check) -> None:
    """Every entry that was not taken is delivered once, in order and with its ID, and a new entry follows them."""
    running = check.system
    added = running.do("kv", "send", "sales/", "sixth", "--dir", running.directory("n1")).out.strip()
    _wait_for_values(check, "sales/", ["second", "third", "fourth", "fifth", "sixth"])
    _wait_for_values(check, "status/", ["closed"])
    taken = running.do("kv", "take", "sales/", "--", "printenv", "TIERCAST_ENTRY_ID").out.split()
    check.same([*check.manifest["entries"][1:], added], taken, "the IDs of the entries")


def notifications(check: fixture.Check) -> None:
    """The end of the known problem is the only alert about it, and it closes the same incident."""
    with receiver() as alerts:
        problems = [
            one for one in check.system.ask("status", codes=check_0_1.SETTLED)["problems"] if one["role"] == "export"
        ]
        check.same([check.manifest["problem"]], problems, "the open problem")
        (check.system.directory("c1") / "state/export/repaired").touch()
        check.system.do("run", "export")
        system.until(lambda: [one for one in alerts if one["status"] == "resolved"], "the problem is resolved")
        check.same([check.manifest["alert"] | {"status": "resolved"}], alerts, "alerts")


def policy(check: fixture.Check) -> None:
    """The rollout keeps its policy, waits for the window, restarts the shops in turn and ends without a revert."""

    def rollout() -> Any:
        return check.system.ask("rollout", "show", codes=check_0_2.IN_PROGRESS)

    check.same(check.manifest["rollout"], rollout(), "the rollout")
    check_0_4.window(check)
    check_0_4.head_office(check)
    system.until(lambda: rollout()["state"] == "done", "the rollout ends")
    check.system.converged(check.manifest["rollout"]["version"][1])


def parts(_name: str, more: fixture.Part) -> tuple[fixture.Part, ...]:
    """Return the steps for the fixture, in order."""
    stored = (unpacked, check_0_4.head_office, check_0_4.history, check_0_4.source, stored_keys)
    return (*stored, check_0_4.branch, identities, outbox, notifications, policy, more, check_0_1.end)
