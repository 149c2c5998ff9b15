"""Makes the fixtures of a release with its own program: `python -m tests.released.make TIERCAST FOLDER [NAME...]`.

A fixture is the directory tree that the program left, packed as NAME.tar.gz, and NAME.json.xz with what must be found
in it. Only the command line is used. Secrets in a fixture are valid for its own system alone.
"""

import pathlib
import shutil
import subprocess
import sys
import tempfile
import threading
from collections.abc import Callable
from typing import Any

from tests.released import (
    changed_behaviour,
    check_0_1,
    documents,
    etcd,
    full_system,
    make_0_5,
    make_0_6,
    make_0_7,
    maker,
    system,
)

ADA = {"ada": ["ada", "acme", "administrator", maker.PASSWORD]}
TRIO = {"c1": "127.0.53.1", "c2": "127.0.53.2", "c3": "127.0.53.3"}
SIX = {f"c{number}": f"127.0.54.{number}" for number in (1, 2, 3)} | {f"n{n}": f"127.0.55.{n}" for n in (1, 2, 3)}
REPLACE = ['greeting: "', 'greeting: "checked ']


# --- the fixtures -----------------------------------------------------------------------------------------------------


def first(made: maker.Maker) -> None:
    """One server, whose one-time secret was not used yet."""
    made.begin("127.0.52.1")
    made.converged(1)
    manifest = {"servers": {"c1": "127.0.52.1"}, "first": True, "found": made.found()}
    made.stop("c1")
    made.pack("first", manifest, ["c1"])


def three(made: maker.Maker) -> None:
    """`handover`: after `store members`, before the other members joined; `three`: three MICs, stopped."""
    made.begin(TRIO["c1"])
    made.log_in()
    for name in ("c2", "c3"):
        made.join(name, TRIO[name])
    made.apply("one", documents.three("one", mics=1))
    made.converged(2)
    made.do("kv", "put", "app/leader", "n1")
    manifest = {"servers": TRIO, "logins": ADA, "replace": REPLACE, "found": made.found()}
    made.stop("c1")
    _set_members(made, TRIO)
    for name in ("c2", "c3"):
        made.stop(name)
    (made.files / "three.yaml").write_text(documents.three("three"), encoding="utf-8")
    half = {**manifest, "hand_over": ["files/members.file", "files/three.yaml", ["c2", "c3"]]}
    made.pack("handover", half, TRIO)
    _hand_over(made, half, "files/three.yaml")
    for number in range(4, 8):
        made.apply(f"word {number}", documents.three(f"word {number}"))
    made.converged(7)
    manifest["found"] = made.found()
    for name in reversed(TRIO):
        made.stop(name)
    made.pack("three", manifest, TRIO)


def six(made: maker.Maker) -> None:
    """Two sites of three servers with three MICs and two ICs each, for upgrades server by server."""
    made.begin(SIX["c1"])
    made.log_in()
    for name, address in list(SIX.items())[1:]:
        made.join(name, address)
    made.apply("one", documents.six("one", SIX, mics=1))
    made.converged(2)
    for name in ("c1", "c2", "c3"):
        made.stop(name)
    _set_members(made, {name: SIX[name] for name in ("c1", "c2", "c3")})
    (made.root / "two.yaml").write_text(documents.six("two", SIX), encoding="utf-8")
    _hand_over(made, {"servers": SIX, "hand_over": ["files/members.file", "", ["c2", "c3"]]}, "two.yaml")
    made.do("kv", "put", "app/leader", "n1")
    manifest = {"servers": SIX, "logins": ADA, "replace": REPLACE, "found": made.found()}
    for name in reversed(SIX):
        made.stop(name)
    (made.files / "members.file").unlink()
    made.pack("six", manifest, SIX)


def _set_members(made: maker.Maker, places: dict[str, str]) -> None:
    members = ",".join(f"{name}={address}" for name, address in places.items())
    out = made.files / "members.file"
    made.do("store", "members", "--dir", made.directory("c1"), "--set", members, "-o", out)


def _hand_over(made: maker.Maker, manifest: dict[str, Any], document: str) -> None:
    joining = check_0_1.hand_over(made, manifest)
    system.until(lambda: made.run("status").code != 8, "the API answers")
    words = ("apply", document, "-y", "-m", "three MICs", "--wait", "none")
    system.until(lambda: made.do(*words), "three MICs are applied")
    made.converged(3)
    for one in joining:
        one.wait(90)


def on_etcd(made: maker.Maker) -> None:
    """One server whose store is in an etcd, with a snapshot of that etcd."""
    server = etcd.start(made, "127.0.56.9")
    made.begin("127.0.56.1", "--store", "etcd://127.0.56.9:2379/tiercast")
    made.log_in()
    text = made.do("show", "active", "--document").out
    described = ['"type": "master"', '"type": "master", "description": "checked"']
    for number in (2, 3):
        made.apply(f"etcd {number}", text.replace(described[0], described[1].replace("checked", f"number {number}")))
    paths = ", ".join(f'"p{number:05d}": "/srv/{"x" * 200}/{number:05d}"' for number in range(7000))
    made.apply("large", text.replace('"servers": {', f'"aliases": {{"paths": {{{paths}}}}}, "servers": {{'))
    made.converged(4)
    made.do("kv", "put", "app/leader", "n1")
    lease = str(made.ask("kv", "lease", "grant", "30d")["lease"])
    made.do("kv", "put", "app/under-long", "x", "--lease", lease)
    manifest = {
        "servers": {"c1": "127.0.56.1"},
        "etcd": ["127.0.56.9", "files/etcd.snapshot"],
        "logins": ADA,
        "replace": described,
        "found": made.found(),
    }
    made.stop("c1")
    save = [
        "etcdctl",
        "--endpoints",
        "http://127.0.56.9:2379",
        "snapshot",
        "save",
        str(made.files / "etcd.snapshot"),
    ]
    own = {**made.environment, "ETCDCTL_API": "3"}
    subprocess.run(save, env=own, capture_output=True, check=True)
    made.pack("etcd", manifest, ["c1"])
    server.terminate()
    server.wait(30)


def full(made: maker.Maker) -> None:
    """Every kind of object, small."""
    _busy(made, "full", large=False)


def rich(made: maker.Maker) -> None:
    """The same with a document of 2 MiB; then `killed`, without notice while keys were written."""
    manifest = _busy(made, "rich", large=True)
    for name, address in {**full_system.PLACES, **full_system.WAITING}.items():
        made.start(name, address)
    made.converged(manifest["found"]["version"][1])
    made.do("apply", "--prepared", "-y", "-m", "activated before the end")
    made.converged(manifest["prepared"])
    found = made.found(("acme", "branch"))
    acknowledged = _kill_while_writing(made)
    made.pack(
        "killed",
        {**manifest, "found": found, "acknowledged": acknowledged, "prepared": 0},
        full_system.DIRECTORIES,
    )


def _busy(made: maker.Maker, name: str, *, large: bool) -> dict[str, Any]:
    manifest = full_system.fill(made, large=large)
    for server in (*reversed(full_system.PLACES), *full_system.WAITING):
        made.stop(server)
    made.do("store", "check", "--dir", made.directory("c1"))
    made.pack(name, manifest, full_system.DIRECTORIES)
    return manifest


def _kill_while_writing(made: maker.Maker) -> dict[str, int]:
    """The last acknowledged value of each key."""
    done: dict[str, int] = {}
    ending = threading.Event()

    def write(lane: int) -> None:
        number = 0
        while not ending.is_set():
            number += 1
            if made.run("kv", "put", f"busy/{lane}", str(number)).code == 0:
                done[f"/kv/busy/{lane}"] = number

    writers = [threading.Thread(target=write, args=(lane,)) for lane in range(3)]
    for one in writers:
        one.start()
    system.until(lambda: len(done) == 3 and min(done.values()) > 3, "keys are written")
    made.kill(*full_system.PLACES, *full_system.WAITING)
    acknowledged = dict(done)
    ending.set()
    for one in writers:
        one.join()
    return acknowledged


MAKERS: dict[str, Callable[[maker.Maker], None]] = {
    "first": first, "three": three, "six": six, "etcd": on_etcd, "full": full, "rich": rich, "chain": make_0_5.chain,
    "teams": make_0_6.create_teams, "grants": make_0_7.create_grants,
    "shared": changed_behaviour.make_shared, "unsynced": changed_behaviour.make_unsynced,
}  # fmt: skip


def main() -> None:
    system.isolate()
    program, folder, *wanted = sys.argv[1:]
    out = pathlib.Path(folder).absolute()
    out.mkdir(parents=True, exist_ok=True)
    for name in wanted or MAKERS:
        root = pathlib.Path(tempfile.mkdtemp(prefix="tf-"))
        try:
            with maker.Maker(str(pathlib.Path(program).absolute()), root, out) as made:
                MAKERS[name](made)
        finally:
            system.sweep(root)
            shutil.rmtree(root, ignore_errors=True)


if __name__ == "__main__":
    main()
