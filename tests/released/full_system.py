"""Fills a system with every kind of object: revisions of every outcome, people, tokens, keys, leases, join lines,
parked and expelled servers, rotated keys, and everything that is exported as a file.
"""

import base64
import json
import time
from typing import Any

from tests.released import documents, maker, system

PLACES = {"c1": "127.0.50.1", "c2": "127.0.50.2", "n1": "127.0.51.1", "n2": "127.0.51.2"}
WAITING = {"p1": "127.0.50.9"}
EXPELLED = {"x1": "127.0.50.8"}
DIRECTORIES = (*PLACES, *WAITING, *EXPELLED)
LOGINS = {
    "ada": ["ada", "acme", "administrator", maker.PASSWORD],
    "bea": ["bea", "acme", "operator", "correct horse bea"],
    "vic": ["vic", "acme", "viewer", "\u043f\u0430\u0440\u043e\u043b\u044c vic \u00fc"],
    "dan": ["dan", "branch", "administrator", "correct horse dan"],
}
PASSPHRASE = "four or five random words"
DAY_S = 86400.0


def fill(made: maker.Maker, *, large: bool) -> dict[str, Any]:
    """What must be found in it. With `large`, a document of 2 MiB and small changes of it."""
    made.begin(PLACES["c1"])
    made.log_in()
    for name, address in list(PLACES.items())[1:]:
        made.join(name, address)
    made.apply("first", documents.full("first"))
    made.converged(2)
    tokens = people(made)
    override = revisions(made)
    add_unlisted_servers(made)
    rotate(made)
    line = join_lines(made)
    keys(made)
    made.do("store", "snapshot", "--dir", made.directory("c1"), "-o", made.files / "store.snapshot")
    prepared = latest(made, override, large=large)
    exports(made)
    return {
        "servers": PLACES,
        "waiting": WAITING,
        "out": EXPELLED,
        "logins": LOGINS,
        "api_tokens": tokens,
        "passphrase": PASSPHRASE,
        "join": {"z1": [line["line"], line["at"][0], line["expires"]]},
        "enrolled": {"e1": "files/e1.identity"},
        "prepared": prepared,
        "replace": ['params: {port: 9000, greeting: "', 'params: {port: 9000, greeting: "checked '],
        "found": made.found(("acme", "branch")),
    }


def revisions(made: maker.Maker) -> str:
    """Up to the eighth; returns the override that the following documents keep."""
    made.apply("second", documents.full("second"))
    broken = "  broken: {type: process, separate: true, params: {command: [no-such-program]}}\n"
    made.apply("refused", documents.full("second", roles=broken, more=", broken"), codes=(5,))
    made.do("rollback", "-y", "-m", "it did not run")
    made.apply("withdrawn", documents.full("withdrawn"), "--prepare")
    made.do("apply", "--withdraw", "-y")
    made.apply("shipped", documents.full("shipped", web="shipped"), "--prepare")
    made.do("apply", "--prepared", "-y", "-m", "shipped before")
    until_day = time.strftime("%Y-%m-%d", time.gmtime(time.time() + 20 * DAY_S))
    override = f"overrides:\n  D6: {{reason: the id was mistyped, author: ada, expires: {until_day}}}\n"
    made.apply("forbidden", documents.full("third", number=8), codes=(4,))
    made.apply("overridden", documents.full("third", number=8, overrides=override))
    made.converged(8)
    return override


def latest(made: maker.Maker, override: str, *, large: bool) -> int:
    """A program that ends at once, changes after it, a draft, a saved plan, and a prepared revision, which
    is returned.
    """
    own = {"number": 8, "overrides": override}
    dying = "  dying: {type: process, separate: true, params: {command: [sh, -c, exit 3]}}\n"
    made.apply("dies", documents.full("dies", roles=dying, more=", dying", **own), codes=(5,))  # type: ignore[arg-type]
    last = 29 if large else 10
    for number in range(10, last + 1):
        aliases = documents.bulk(number - 25) if number >= 25 else ""
        document = documents.full(f"word {number}", aliases=aliases, **own)  # type: ignore[arg-type]
        made.apply(f"word {number}", document)
    made.converged(last)
    (made.root / "first.yaml").write_text(documents.full("first"), encoding="utf-8")
    made.do("upload", "first.yaml", "-m", "a draft")
    planned, prepared = (
        documents.full(word, aliases=documents.bulk(changed) if large else "", **own)  # type: ignore[arg-type]
        for word, changed in (("planned", 6), ("prepared", 5))
    )
    (made.root / "planned.yaml").write_text(planned, encoding="utf-8")
    made.do("plan", "planned.yaml", "--out", made.files / "change.plan")
    made.apply("prepared", prepared, "--prepare")
    return last + 1


def people(made: maker.Maker) -> dict[str, str]:
    """People, API tokens, domains; returns the tokens."""
    for name, domain, role, password in list(LOGINS.values())[1:]:
        words = ("--domain", domain, "--role", role, "--password-stdin", "--note", f"{role} of {domain}")
        made.do("admin", "add", name, *words, given=password + "\n")
    made.do("admin", "add", "ci", "--role", "administrator", "--no-password", "--note", "builds")
    made.do("admin", "add", "gone", "--role", "viewer", "--no-password")
    made.do("admin", "remove", "gone", "-y")
    narrow = (
        "--scope",
        "cfg:r",
        "--scope",
        "kv:/kv/app/:rw",
        "--scope",
        "people:viewer",
        "--role",
        "operator",
    )
    wanted = {"all": ("--ttl", "366d"), "narrow": ("--ttl", "366d", *narrow), "short": ("--ttl", "1h")}
    tokens = {
        name: made.do("admin", "token", "create", "ci", *words, "-o", "name").out.strip()
        for name, words in wanted.items()
    }
    revoked = made.ask("admin", "token", "create", "ci", "--ttl", "10d", "--note", "revoked")
    made.do("admin", "token", "revoke", revoked["id"])
    made.do("domains", "attach", "users", "--role", "ldap1", "--domain", "branch", "--note", "in a directory")
    made.do("domains", "attach", "printers", "--role", "countn2")
    made.do("domains", "attach", "nothing", "--role", "countn2")
    made.do("domains", "detach", "nothing")
    return tokens


def add_unlisted_servers(made: maker.Maker) -> None:
    """One server that no revision names, and an expelled one."""
    for name, address in {**WAITING, **EXPELLED}.items():
        made.join(name, address)

    def parked() -> bool:
        return {*WAITING, *EXPELLED} <= {one["server"] for one in made.ask("status")["parked"]}

    def expelled() -> bool:
        own = made.own("x1")
        return own["state"] == "expelled" or bool(own["turned_away"])

    system.until(parked, "both are parked")
    made.do("server", "expel", "x1", "-m", "lost", "-y")
    system.until(expelled, "x1 is refused")
    made.stop("x1")


def rotate(made: maker.Maker) -> None:
    """Another CA, then another signing key, each until the old one is retired."""
    at = ("--dir", made.directory("c1"))
    for command in ("rotate-ca", "rotate-keys"):
        made.do("server", command, *at)
        system.until(lambda: made.do("server", "rotation", *at).out.count(" 1 trusted") == 2, f"the end of {command}")


def join_lines(made: maker.Maker) -> Any:
    """Open, without a name, and revoked; returns the open one."""
    open_line = made.ask("token", "create", "--server", "z1", "--ttl", "30d")
    made.ask("token", "create", "--ttl", "30d")
    revoked = made.ask("token", "create", "--server", "z9", "--ttl", "30d")
    made.do("token", "revoke", revoked["id"])
    return open_line


def keys(made: maker.Maker) -> None:
    """Text, bytes, empty, large and deleted values, and one with a lease."""
    values = {
        "app/empty": "",
        "app/\u00fcml\u00e4ut/\u0436": "w\u00f6rter\nin lines\n",
        "app/large": "0123456789abcdef" * 4096,
    }
    for key, value in (("app/leader", "n1"), ("app/leader", "n2"), ("app/gone", "x"), *values.items()):
        made.do("kv", "put", key, "-", given=value)
    made.do("kv", "del", "app/gone")
    name = base64.b64encode(b"lock").decode()
    put = {"op": "put", "key": name, "value": base64.b64encode(b"\xff\xfe\x00\xff").decode()}
    txn = {
        "encoding": "base64",
        "compare": [{"key": name, "target": "version", "number": 0}],
        "success": [put],
    }
    made.do("kv", "txn", "-", given=json.dumps(txn))
    lease = str(made.ask("kv", "lease", "grant", "30d")["lease"])
    made.do("kv", "put", "app/under-long", "-", "--lease", lease, given="while MIC counts")


def exports(made: maker.Maker) -> None:
    """Sealed keys, a domain, and an identity."""
    secret = made.files / "passphrase"
    secret.write_text(PASSPHRASE + "\n", encoding="utf-8")
    at = ("--dir", made.directory("c1"), "-o", made.files / "c1.keys", "--passphrase-file", secret)
    made.do("server", "export-keys", *at)
    made.do("domains", "export", "branch", "-o", made.files / "branch.json")
    made.do("server", "enroll", "e1", "-o", made.files / "e1.identity")
