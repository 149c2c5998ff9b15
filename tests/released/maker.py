"""A system built from its first server on with the command line, and packed as a fixture."""

import hashlib
import json
import pathlib
import tarfile
import time
from collections.abc import Iterable
from typing import Any

from tests.released import check_0_1, records, system

PASSWORD = "correct horse ada"


class Maker(system.System):
    """A system from its first server on."""

    def __init__(self, program: str, root: pathlib.Path, out: pathlib.Path) -> None:
        super().__init__(program, root)
        self.out = out
        self.files = root / "files"
        self.files.mkdir(exist_ok=True)

    def begin(self, address: str, *more: str) -> None:
        words = ("--name", "c1", "--address", address, "--site", "central", "--master-domain", "acme")
        self.do("server", "init", "--dir", self.directory("c1"), *words, *more)
        self.start("c1", address)
        system.until(lambda: self.run("status").code == 0, "the API answers")

    def log_in(self) -> None:
        self.do("login", "ada", "--password-stdin", "--ttl", "30d", given=PASSWORD + "\n")

    def join(self, name: str, address: str) -> Any:
        """With a join line, which is returned."""
        made = self.ask("token", "create", "--server", name)
        at = ("--at", made["at"][0], "--dir", self.directory(name), "--local-address", address)
        self.do("server", "join", made["line"], *at)
        self.start(name, address)
        return made

    def apply(self, message: str, document: str, *more: str, codes: tuple[int, ...] = (0,)) -> None:
        (self.root / "next.yaml").write_text(document, encoding="utf-8")
        self.do("apply", "next.yaml", "-y", "-m", message, *more, codes=codes)
        print(f"  {message}", flush=True)

    def found(self, domains: Iterable[str] = ("acme",)) -> dict[str, Any]:
        """Everything that a later program must find."""
        revisions = self.ask("history", "--limit", "500")["revisions"]
        texts = {}
        for one in revisions:
            number = str(one["version"][1])
            files = self.ask("show", number, "--document")["files"]
            texts[number] = {file["name"]: _sha(file["text"]) for file in files}
        status = self.ask("status", codes=check_0_1.SETTLED)
        people = [self.ask("admin", "list", "--domain", one)["people"] for one in domains]
        return {
            "version": status["version"],
            "digest": status["digest"],
            "revisions": revisions,
            "documents": texts,
            "drafts": self.ask("history", "--drafts")["drafts"],
            "people": [one for several in people for one in several],
            "tokens": [one for one in self.ask("admin", "token", "list")["tokens"] if one["kind"] != "login"],
            "domains": self.ask("domains", "list")["domains"],
            "lines": self.ask("token", "list", "--all")["lines"],
            "keys": self.ask("kv", "get", "/kv/", "--prefix")["items"],
            "leases": self.ask("kv", "lease", "list")["leases"],
            "audit": self._audit(),
            **{word: sorted(one["server"] for one in status[word]) for word in ("parked", "expelled")},
        }

    def _audit(self) -> dict[str, Any]:
        place = self.root / "audit.jsonl"
        self.do("audit", "--export", place)
        lines = [json.loads(line) for line in place.read_text(encoding="utf-8").splitlines()]
        place.unlink()
        return {"entries": len(lines), "digest": _sha(json.dumps(lines, sort_keys=True))}

    def pack(self, name: str, manifest: dict[str, Any], servers: Iterable[str]) -> None:
        """The directories without logs and sockets; the manifest names the sockets."""
        starts = {
            f"{path.parent.parent.parent.name}/{path.parent.name}": path.read_text().count("started")
            for path in sorted(self.root.glob("*/nodes/*/starts"))
        }
        sockets = [str(one.relative_to(self.root)) for one in sorted(self.root.glob("*/run/*")) if one.is_socket()]
        made_by = self.ask("version")
        whole = {
            "name": name,
            "made_by": made_by,
            "made": time.time(),
            **manifest,
            "starts": starts,
            "sockets": sockets,
        }
        for spec in self.root.glob("*/nodes/*/node.json"):  # written again at every start
            spec.write_text(spec.read_text("utf-8").replace(str(self.root), "/srv/tiercast"), encoding="utf-8")
        with tarfile.open(self.out / f"{name}.tar.gz", "w:gz", compresslevel=9) as packed:
            for entry in (*servers, "files", "contexts.yaml"):
                if (self.root / entry).exists():
                    packed.add(self.root / entry, entry, filter=_without_logs)
        text = json.dumps(whole, indent=1, ensure_ascii=False) + "\n"
        records.write(self.out / f"{name}{records.SUFFIX}", text)


def _sha(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()


def _without_logs(entry: tarfile.TarInfo) -> tarfile.TarInfo | None:
    return None if "/logs/" in entry.name and entry.name.endswith(".log") else entry
