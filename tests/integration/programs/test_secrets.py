"""A PostgreSQL password is rotated at two branches while one is offline, and its value is found nowhere else."""

import base64
import json
import os
import pathlib
import shutil
import subprocess
from compression import zstd

import msgspec
import pytest

from bench.demo import addresses, cleanup, observe
from nodeagent.supervision import memory_directory
from tests.integration import two_site_cluster
from tests.support import conditions, loaded_commands
from tiercast import errors
from tiercast.api import routes
from tiercast.common import limits
from tiercast.connection import api_client, contexts, https

BINARIES = max(pathlib.Path("/usr/lib/postgresql").glob("*/bin"), default=pathlib.Path())
pytestmark = [
    pytest.mark.root,
    pytest.mark.story,
    pytest.mark.skipif(not (BINARIES / "postgres").exists(), reason="needs PostgreSQL"),
]
MARKER = "Kq7marker9Zx"
PLACES = {
    place.name: place
    for place in (
        addresses.ServerAddress("c1", "central", "127.0.31.1"),
        addresses.ServerAddress("n1", "north", "127.0.41.1"),
        addresses.ServerAddress("n2", "north", "127.0.41.2"),
        addresses.ServerAddress("s1", "south", "127.0.51.1"),
    )
}
DOCUMENT = """
schema: tiercast/2
general: {master_domain: acme}
domains: {acme: {fqdn: acme.example}, branch: {fqdn: branch.acme.example}}
templates:
  pg:
    type: process
    params:
      user: postgres
      secrets: {db: {from: db/shop}}
      files: {password.sql: "ALTER ROLE postgres PASSWORD '{secret_value:db}'"}
      pre_start:
        - sh
        - -c
        - test -d data || cp -r TEMPLATE data; BINARIES/postgres --single -F -D data < {files}/password.sql
      command: [BINARIES/postgres, -F, -D, data, -k, "{state}", -h, "{address}"]
      stop: {signal: SIGINT}
      ready: {tcp: 5432}
  careless:
    type: process
    params:
      user: nobody
      secrets: {db: {from: db/shop, environment: DB_PASSWORD}}
      command: [sh, -c, 'echo "connecting with $DB_PASSWORD"; cat {secret:db} > /dev/null && exec sleep 1000']
      ready: {after: 0.1s}
sites:
  central: {type: master_communication, domains: [acme]}
  north: {type: communication, domains: [branch]}
  south: {type: communication, domains: [branch]}
servers:
  c1: {interfaces: {lan: 127.0.31.1}}
  n1: {interfaces: {lan: 127.0.41.1}}
  n2: {interfaces: {lan: 127.0.41.2}}
  s1: {interfaces: {lan: 127.0.51.1}}
roles:
  mic1: {type: mic, order: 1}
  dc1: {type: dc, order: 1}
  ws1: {type: ws, order: 1}
  icc1: {type: ic, order: 1}
  icn1: {type: ic, order: 1}
  ics1: {type: ic, order: 1}
  pgn: {like: pg}
  pgs: {like: pg}
  client: {like: careless}
structure:
  central: {c1: [mic1, dc1, ws1, icc1]}
  north: {n1: [icn1], n2: [pgn, client]}
  south: {s1: [ics1, pgs]}
"""


@pytest.fixture(scope="module")
def world():
    with loaded_commands.World(PLACES) as running:
        running.root.chmod(0o711)
        try:
            yield running
        finally:
            print(running.log_ends(10))
            cleanup.sweep(running.root)
            for name in PLACES:
                memory_directory.remove_all(running.directory(name))


def run(world, *words):
    ran = world.run(*words)
    assert ran.code == 0, ran
    return ran


def client(world, token=None):
    known = contexts.read(world.context_file)
    context = known.contexts[known.current]
    return https.HttpsClient(msgspec.structs.replace(context, token=token or context.token))


def post(world, path, **body):
    return json.loads(client(world).call(api_client.post(path, json.dumps(body).encode(), os.urandom(8).hex())).body)


def put(world, number):
    return post(
        world,
        f"{routes.ADMIN}/secrets",
        name="db/shop",
        value=base64.b64encode(password(number).encode()).decode(),
    )


def password(number):
    return f"{MARKER}-{number}"


def accepts(server, number):
    words = [BINARIES / "psql", "-h", PLACES[server].address, "-U", "postgres", "-wc", "SELECT 1"]
    return subprocess.run(words, env={"PGPASSWORD": password(number)}, capture_output=True, check=False).returncode == 0


def logs_of(world, server):
    paths = [world.log(server), *world.directory(server).rglob("*.log")]
    return "".join(f"\n--- {path}\n{path.read_text(errors='replace')[-3000:]}" for path in paths)


def versions(world):
    uses = json.loads(client(world).call(api_client.Ask(path=f"{routes.ADMIN}/secrets/status")).body)["uses"]
    return {use["role"]: (use["version"], use["state"], use["online"]) for use in uses}


def apply(world, text):
    text = text.replace("BINARIES", str(BINARIES)).replace("TEMPLATE", str(world.root / "template" / "data"))
    (world.root / "system.yaml").write_text(text)
    return world.run("apply", "system.yaml", "--yes", "--wait", "all")


def test_a_missing_secret_fails_the_apply_and_a_stored_one_reaches_both_branches(world):
    template = world.root / "template"
    template.mkdir()
    shutil.chown(template, "postgres")
    initdb = [
        BINARIES / "initdb",
        "-N",
        "--auth-host=scram-sha-256",
        "--auth-local=peer",
        "--locale=C",
        "--wal-segsize=1",
        "-D",
        template / "data",
    ]
    with subprocess.Popen(initdb, user="postgres", cwd=template, stdout=subprocess.DEVNULL):
        words = [
            "--name",
            "c1",
            "--address",
            PLACES["c1"].address,
            "--site",
            "central",
            "--master-domain",
            "acme",
        ]
        run(world, "server", "init", *words, "--dir", str(world.directory("c1")))
        world.start("c1")
        two_site_cluster.until(lambda: world.run("status").code == 0, "the API responds")
    for unused in ("1", "4"):  # template1 and template0, which are two thirds of the files
        shutil.rmtree(template / "data" / "base" / unused, ignore_errors=True)
    with (template / "data" / "pg_hba.conf").open("a") as rules:
        rules.write("host all all 127.0.0.0/8 scram-sha-256\n")
    for name in ("n1", "n2", "s1"):
        run(world, "server", "enroll", name, "-o", f"{name}.identity")
        world.start(name, world.root / f"{name}.identity")
    rejected = apply(world, DOCUMENT)
    assert rejected.code != 0
    assert "north, south" in rejected.out + rejected.stderr
    put(world, 1)
    assert apply(world, DOCUMENT).code == 0
    assert accepts("n2", 1)
    assert accepts("s1", 1)


def test_a_branch_that_missed_three_rotations_reboots_without_its_line_and_then_gets_the_newest(world):
    world.cut_power(["s1"])
    memory_directory.remove_all(world.directory("s1"))
    put(world, 2)
    put(world, 3)
    (world.root / "value").write_text(password(4))
    run(world, "secret", "put", "db/shop", "--from-file", "value")
    (world.root / "value").unlink()
    assert accepts("n2", 4)
    assert not accepts("n2", 1)
    assert versions(world) == {
        "pgn": (4, "current", True),
        "client": (4, "current", True),
        "pgs": (1, "outdated", False),
    }
    coordinator = observe.holder((PLACES["c1"].address, limits.PORT_MIC)).pid
    with conditions.frozen(coordinator):
        world.start("s1")
        two_site_cluster.until(
            lambda: accepts("s1", 1),
            lambda: f"the branch starts with its old password: {logs_of(world, 's1')}",
        )
    two_site_cluster.until(lambda: accepts("s1", 4), "the branch has the newest password")
    assert not accepts("s1", 1)


def leaks(world, tokens):
    """Return every place in which a value can be found, plain or as base64."""
    plain = MARKER.encode()
    forms = [plain, *(base64.b64encode(b"x" * shift + plain)[4:-4] for shift in range(3))]
    return [place for place, data in searchable(world, tokens) if any(form in data for form in forms)]


def searchable(world, tokens):
    for path in world.root.rglob("*"):
        if path.is_file() and not path.is_symlink():
            yield from contents(path)
    for name in ("c1", "n1"):
        yield f"memory of {name}", MARKER.encode() if memory_directory.roles(world.directory(name)) else b""
    for process in cleanup.belonging(world.root):
        yield from contents(pathlib.Path(f"/proc/{process.pid}/cmdline"))
    for token in tokens:
        api = client(world, token)
        for ask in (*(api_client.Ask(path=path) for path in sorted(api_paths())), *comparisons()):
            try:
                yield ask.path, api.call(ask).body
            except errors.TiercastError as error:
                yield ask.path, f"{error.message} {error.hint}".encode()


def contents(path):
    """Yield a file's bytes, and whatever is compressed in them."""
    try:
        data = path.read_bytes()
    except OSError:
        return
    yield str(path), data
    for frame in data.split(b"\x28\xb5\x2f\xfd")[1:]:
        try:
            yield str(path), zstd.ZstdDecompressor().decompress(b"\x28\xb5\x2f\xfd" + frame)
        except zstd.ZstdError:
            continue


def comparisons():
    """Yield the requests that compare the revisions before and after the rotations."""
    for path, body in (
        ("diff", {"old": {"revision": 2}, "full": True}),
        ("plan", {"source": {"revision": 2}}),
    ):
        yield api_client.post(f"{routes.CFG}/{path}", json.dumps(body).encode(), "")


def api_paths():
    examples = {"server": "n2", "role": "client", "revision": "5", "rollout": "5", "domain": "acme"}
    for route in routes.ROUTES:
        if route.method == "GET" and not route.streams and "watch" not in route.path:
            path = route.path.format_map({name: examples.get(name, "x") for name in route.path_parameters})
            yield path + ("?document=true" if "document" in route.query else "")


def test_the_value_is_in_no_file_response_or_argument_and_a_planted_one_is_found(world):
    run(world, "store", "snapshot", "--dir", str(world.directory("c1")), "-o", "store.snapshot")
    roles = ("viewer", "operator", "administrator")
    post(world, f"{routes.ADMIN}/people", name="audit", role="administrator")
    tokens = [post(world, f"{routes.ADMIN}/access/tokens", name="audit", role=role)["token"] for role in roles]
    assert "connecting with [secret]" in (world.directory("n2") / "logs" / "client.log").read_text()
    assert all(client(world).call(ask).body for ask in comparisons())
    assert leaks(world, tokens) == []
    planted = world.directory("n1") / "planted"
    planted.write_bytes(b"header" + zstd.compress(base64.b64encode(b"a" + password(4).encode() * 50)))
    post(world, f"{routes.CFG}/freeze", message=password(4), seconds=60)
    assert {str(planted), f"{routes.CFG}/holds"} <= set(leaks(world, tokens[:1]))
    post(world, f"{routes.CFG}/thaw")


def test_a_role_that_moves_takes_its_secret_along_and_the_old_server_deletes_it(world):
    moved = DOCUMENT.replace("n1: [icn1], n2: [pgn, client]", "n1: [icn1, client], n2: []").replace(
        "  pgn: {like: pg}\n", ""
    )
    assert apply(world, moved).code == 0
    file = memory_directory.ensure_secrets_directory(world.directory("n1")) / "client" / "files" / "current" / "db"
    assert (file.read_text(), file.owner(), file.stat().st_mode & 0o777) == (password(4), "nobody", 0o400)
    two_site_cluster.until(lambda: not any((world.directory("n2") / "secrets").iterdir()), "the old server has no copy")
    assert not memory_directory.roles(world.directory("n2"))
    assert "tiercast secret put db/shop" in run(world, "server", "expel", "n2", "--yes").stderr
