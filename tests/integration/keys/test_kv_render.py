"""`kv render --watch` on real processes: from the coordinator, and as a role that keeps the upstreams of nginx up to
date at a branch whose head office is switched off.
"""

import asyncio
import contextlib
import json
import os
import pathlib
import re
import signal
import socket
import subprocess
import sys
import urllib.request

import pytest

import tiercast
from bench.demo import addresses, cluster
from tests.support import conditions, loaded_commands, manual
from tiercast import aio, errors, leases, transport

pytestmark = [pytest.mark.integration, pytest.mark.story, pytest.mark.programs, pytest.mark.system]

ADDRESSES = {"c1": "127.0.91.11", "north-a": "127.0.92.11", "north-b": "127.0.92.12"}
SHOP = """
import http.server, os, pathlib, sys, time
address, folder = sys.argv[1], pathlib.Path(sys.argv[2])
while (folder / f"{address}.broken").exists():
    time.sleep(0.1)
(folder / f"{address}.pid").write_text(str(os.getpid()))
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(address.encode())
http.server.HTTPServer((address, 8000), Handler).serve_forever()
"""


def nginx_template(root):
    """Return the manual's template, with paths that the test may write."""
    page = (manual.DOCS / "reference" / "render.md").read_text(encoding="utf-8")
    text = re.search(r"```jinja\n(.*?)```", page, re.DOTALL)[1]
    paths = "".join(
        f"{kind}_temp_path {root}/{kind}; " for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    )
    text = text.replace("http {", f"http {{ access_log off; {paths}").replace(
        "listen ", f"listen {ADDRESSES['north-a']}:"
    )
    return f"pid {root}/nginx.pid;\n{text}"


def reload_script(root):
    page = (manual.DOCS / "reference" / "render.md").read_text(encoding="utf-8")
    return re.search(r"```sh\n(.*?)```", page, re.DOTALL)[1].replace("/run/", f"{root}/")


def document_for(root):
    nginx = ["nginx", "-e", "stderr", "-c", f"{root}/nginx.conf"]
    render = ["tiercast", "kv", "render", "--local", "--watch", "--strict", "{files}/nginx.j2", f"{root}/nginx.conf"]
    upstreams = {
        "command": [cluster.command(), *render[1:], "--check", "nginx -e stderr -t -c {file}", "--", "sh",
        "{files}/reload.sh"],
        "files": {
            "nginx.j2": {"text": nginx_template(root), "placeholders": False},
            "reload.sh": {"text": reload_script(root), "placeholders": False},
        },
        "ready": {"exec": ["test", "-e", f"{root}/nginx.conf"]},
    }  # fmt: skip
    shop = {
        "command": [sys.executable, "{files}/shop.py", "{address}", str(root)],
        "files": {"shop.py": {"text": SHOP, "placeholders": False}},
        "ready": {"tcp": 8000},
    }
    roles = {
        "relay": {"type": "ic", "order": 1},
        "shop1": {"like": "shop"},
        "shop2": {"like": "shop"},
        "upstreams": {"type": "process", "params": upstreams},
        "web": {
            "type": "process",
            "params": {"command": [*nginx, "-g", "daemon off;"], "start_after": ["upstreams"]},
        },
    }
    structure = {"a": ["shop1", "upstreams", "web"], "b": ["relay", "shop2"]}
    return {
        "schema": "tiercast/2",
        "general": {"master_domain": "acme"},
        "domains": {"acme": {"fqdn": "acme.example"}, "branch": {"fqdn": "branch.acme.example"}},
        "keys": {"publish": ["flags/"]},
        "templates": {"shop": {"type": "process", "params": shop}},
        "site_templates": {"branch": {"type": "communication", "domains": ["branch"], "roles": roles,
        "structure": structure}},
        "sites": {
            "central": {"type": "master", "domains": ["acme"]},
            "north": {"like": "branch", "servers": {name: ADDRESSES[f"north-{name}"] for name in "ab"}},
        },
        "servers": {"c1": {"interfaces": {"lan": ADDRESSES["c1"]}}},
        "roles": {f"{kind}1": {"type": kind, "order": 1} for kind in ("mic", "dc", "ws")},
        "structure": {"central": {"c1": ["mic1", "dc1", "ws1"]}},
    }  # fmt: skip


def succeed(world, *arguments):
    result = world.run(*map(str, arguments))
    assert result.code == 0, f"{result.stderr}{result.out}{world.log_ends(10)}"
    return result.out


@pytest.fixture(scope="module")
def world():
    servers = {
        name: addresses.ServerAddress(name, "central" if name == "c1" else "north", address)
        for name, address in ADDRESSES.items()
    }
    with loaded_commands.World(servers) as world, pytest.MonkeyPatch.context() as patch:
        patch.setenv("TIERCAST_CONTEXT_FILE", str(world.context_file))
        identity = (
            "--name",
            "c1",
            "--address",
            ADDRESSES["c1"],
            "--site",
            "central",
            "--master-domain",
            "acme",
        )
        succeed(world, "server", "init", *identity, "--dir", world.directory("c1"))
        world.start("c1")
        world.client = tiercast.Client(retry=60)
        world.client.put("flags/port", "8080")
        yield world
        world.client.close()


@contextlib.contextmanager
def watching(folder, template, *arguments):
    """Run `kv render --watch` in `folder`. Its messages go to the file `messages`."""
    (folder / "t.j2").write_text(template)
    with (folder / "messages").open("ab") as messages:
        command = [cluster.command(), "kv", "render", "--watch", "t.j2", "out", *arguments]
        process = subprocess.Popen(command, cwd=folder, stderr=messages)
    try:
        yield process
    finally:
        process.kill()
        process.wait()


def wait_for_text(path, text):
    conditions.until(
        lambda: text in path.read_text(), (path.parent / "messages").read_text, ignoring=(FileNotFoundError,)
    )


def test_the_examples_of_the_guide_run(world, tmp_path, monkeypatch):
    monkeypatch.setattr(leases, "RENEWALS", 1)  # a revocation then has 5 s, although the guide's lease is short
    page = (manual.DOCS / "how-to" / "coordinate.md").read_text(encoding="utf-8")
    script = "".join(re.findall(r"```sh\n(.*?)```", page, re.DOTALL))
    environment = {**os.environ, "PATH": f"{os.path.dirname(cluster.command())}:{os.defpath}"}  # noqa: PTH120 text
    output = subprocess.check_output(["sh", "-ec", script], cwd=tmp_path, env=environment, text=True)
    assert output.endswith("only one at a time\nport = 8080\nmax_basket = 50\n")
    printed = []

    def record(*values):
        printed.append(values)
        if values[0] in ("put", "sending"):  # the watches are endless
            raise KeyboardInterrupt

    names = {"print": record}
    for example in manual.python_examples("how-to/coordinate.md"):
        with contextlib.suppress(KeyboardInterrupt):
            exec(example, names)
    names["client"].close()
    assert printed == [
        ("Welcome",),
        ("put", "/kv/shop/limits/basket", "50"),
        ("sending", "receipt 1042"),
        ("10.2.0.21:9000",),
        (["10.2.0.21:8000"],),
    ]
    assert world.client.get("shop/banner").lease
    assert world.client.get("shop/orders").text == "1"
    assert not world.client.get_prefix("services/")


def test_a_strict_rendering_suggests_the_closest_prefix_and_still_succeeds(world, tmp_path):
    world.client.put("teams/checkout/owner", "a")
    (tmp_path / "t.j2").write_text("{{ keys('teams/chekout/') | length }} {{ dirs('nothing') | length }}")
    done = world.run("kv", "render", "--strict", str(tmp_path / "t.j2"), str(tmp_path / "out"))
    assert (done.code, (tmp_path / "out").read_text()) == (0, "0 0")
    assert done.stderr.splitlines()[:2] == [
        "note: no key has the prefix /kv/teams/chekout/; did you mean /kv/teams/checkout/?",
        "note: no key has the prefix /kv/nothing/",
    ]


def test_the_example_of_confd_renders(world, tmp_path):
    page = (manual.DOCS / "how-to" / "convert-from-confd.md").read_text(encoding="utf-8")
    text, script = (re.search(rf"```{kind}\n(.*?)```", page, re.DOTALL)[1] for kind in ("jinja", "sh"))
    (tmp_path / "apps.j2").write_text(text)
    environment = {**os.environ, "PATH": f"{os.path.dirname(cluster.command())}:{os.defpath}"}  # noqa: PTH120 text
    output = subprocess.check_output(["sh", "-ec", script], cwd=tmp_path, env=environment, text=True)
    assert output.endswith("\nupstream shop {\n  server shop-a.example:8000;\n}\n")


@pytest.mark.root
@pytest.mark.parametrize("arguments", [("render", "--watch", "t.j2", "-"), ("watch", "--initial", "flags/port")])
def test_as_the_first_process_of_a_container_a_watch_reaps_orphans_and_stops(world, tmp_path, arguments):
    def children(pid):
        return pathlib.Path(f"/proc/{pid}/task/{pid}/children").read_text().split()

    (tmp_path / "t.j2").write_text("{{ key('flags/port') }}\n")
    container = ["unshare", "--pid", "--kill-child", "--mount-proc", "sh", "-c", 'sleep 600 & exec "$@"', "-"]
    command = [*container, cluster.command(), "kv", *arguments]
    with subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert "8080" in process.stdout.readline()
            (first,) = children(process.pid)
            os.kill(int(children(first)[0]), signal.SIGKILL)
            conditions.until(lambda: not children(first), "the orphan is reaped")
            os.kill(int(first), signal.SIGTERM)
            assert process.wait(60) == 128 + signal.SIGTERM
        finally:
            process.kill()


@pytest.mark.root
def test_the_error_for_a_mounted_file_names_the_cause(world, tmp_path):
    (tmp_path / "t.j2").write_text("new")
    script = 'touch out other && mount --bind other out && exec "$0" kv render t.j2 out'
    command = ["unshare", "--mount", "sh", "-c", script, cluster.command()]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert (result.returncode, "mount point" in result.stderr) == (64, True)


def test_a_registration_returns_after_its_lease_has_ended(world, monkeypatch):
    monkeypatch.setattr(leases, "FAILOVER_S", 600.0)  # even a long lease is then renewed every second
    with world.client.register("services/a", "here", ttl=600):
        succeed(world, "kv", "lease", "revoke", world.client.get("services/a").lease)
        assert conditions.until(lambda: world.client.get("services/a"), "the key returns").text == "here"
    assert world.client.get("services/a") is None


def test_a_registration_survives_the_loss_of_the_response_to_its_renewed_write(world, monkeypatch):
    submit, lost = transport.Transport.submit, []

    async def lose_first_response(api, path, *arguments, **options):
        answer = await submit(api, path, *arguments, **options)
        if path.endswith("/txn") and not lost:
            lost.append(path)
            raise errors.UnknownOutcomeError("the coordinator has restarted")
        return answer

    with world.client.register("services/c", "here", ttl=600) as registration:
        created = world.client.get("services/c").create_revision
        monkeypatch.setattr(transport.Transport, "submit", lose_first_response)
        registration._lease._ended.set()  # as after an outage that was longer than the time to live
        conditions.until(lambda: registration.alive, "the key is registered again")
        assert lost
        assert world.client.get("services/c").create_revision == created


def test_the_asyncio_client_registers_reads_history_and_lets_keys_expire(world):
    async def use(client):
        revision = await client.put("brief", "1")
        await client.put("brief", "2", ttl=5)
        async with client.register("services/b", b"\xff", ttl=600):
            assert (await client.get("services/b")).data == b"\xff"
        assert await client.get("services/b") is None
        assert (await client.get("brief", revision=revision)).text == "1"

    asyncio.run(use(aio.Client(world.client)))
    conditions.until(lambda: world.client.get("brief") is None, "the key expires")


def test_a_watch_reloads_once_per_transaction_and_continues_after_errors(world, tmp_path):
    client, log = world.client, tmp_path / "log"
    template = "{{ keys(key('app/current')).values() | join }};"
    with watching(tmp_path, template, "--check", "grep -v bad {file}", "--", "sh", "-c", "cat out >> log"):
        wait_for_text(tmp_path / "messages", "line 1: the key /kv/app/current does not exist")
        client.txn(success=[tiercast.Put("app/current", "blue/"), tiercast.Put("blue/0", "a")])
        wait_for_text(log, "a;")
        client.txn(success=[tiercast.Put(f"blue/{number}", str(number)) for number in range(10)])
        wait_for_text(log, "9;")
        client.put("blue/0", "bad")
        wait_for_text(tmp_path / "messages", "the check exited with code 1")
        assert (tmp_path / "out").read_text() == "0123456789;"
        client.txn(success=[tiercast.Put("app/current", "green/"), tiercast.Put("green/0", "b")])
        wait_for_text(log, "b;")
        client.put("green/1", "c")
        wait_for_text(log, "bc;")
    assert log.read_text() == "a;0123456789;b;bc;"


def test_a_watch_that_the_template_no_longer_needs_ends(world, tmp_path):
    def count_threads():
        return len(list(pathlib.Path(f"/proc/{process.pid}/task").iterdir()))

    with watching(tmp_path, "{{ key(key('release', 'r0') ~ '/port', key('release', 'r0')) }}") as process:
        for release in ("r1", "r2", "r3"):
            world.client.put("release", release)
            wait_for_text(tmp_path / "out", release)
        conditions.until(lambda: count_threads() == 4, "only the main thread, two watches and one reporter remain")
        world.client.put("r3/port", "8003")
        wait_for_text(tmp_path / "out", "8003")


def test_a_token_that_may_read_only_two_keys_of_a_folder_can_watch_them(world, tmp_path, monkeypatch):
    succeed(world, "admin", "add", "narrow", "--role", "viewer", "--no-password")
    scopes = ("--scope", "kv:/kv/team/a:r", "--scope", "kv:/kv/team/b:r")
    token = json.loads(succeed(world, "admin", "token", "create", "narrow", "--ttl", "1d", *scopes, "-o", "json"))
    monkeypatch.setenv("TIERCAST_TOKEN", token["token"])
    with watching(tmp_path, "{{ key('team/a', 'a') }}{{ key('team/b', 'b') }}"):
        wait_for_text(tmp_path / "out", "ab")
        world.client.put("team/b", "2")
        wait_for_text(tmp_path / "out", "a2")


def test_a_reload_is_retried_even_if_the_watch_was_killed_meanwhile(world, tmp_path):
    arguments = ("{{ key('flags/port') }}", "--", "sh", "-c", "echo try >> tries; cat permit out > log")
    with watching(tmp_path, *arguments):
        wait_for_text(tmp_path / "tries", "try\ntry\n")
    (tmp_path / "permit").write_text("port ")
    with watching(tmp_path, *arguments):
        wait_for_text(tmp_path / "log", "port 8080")


def apply_port(world, folder, port, *options):
    (folder / "web.json").write_text(json.dumps({"port": port}))
    (folder / "schema.json").write_text('{"properties": {"port": {"type": "string"}}}')
    files = (str(folder / "web.json"), "flags/web/", "--schema", str(folder / "schema.json"))
    return world.run("kv", "apply", *files, "--yes", *options)


def test_nginx_rejects_a_wrong_value_by_name_and_the_change_goes_back(world, tmp_path):
    assert apply_port(world, tmp_path, "8090", "--no-wait").code == 0
    template = nginx_template(tmp_path).replace('key("flags/port", 8080) | int', 'key("flags/web/port")')
    template = template.replace('services("shop")', "[]")
    options = ("--acknowledge", "flags/web", "--check", "nginx -e stderr -t -c {file} -p .")
    with world.client.lock("flags/web/deploy"), watching(tmp_path, template, *options, "--", "cp", "out", "loaded"):
        assert apply_port(world, tmp_path, "8091", "--min-programs", "1").code == 0
        assert ":8091;" in (tmp_path / "loaded").read_text()
        rejected = apply_port(world, tmp_path, "80 oops", "--urgent", "--wait")
        assert (rejected.code, "oops" in (tmp_path / "messages").read_text()) == (5, True)
        assert re.search(r"rejected by out on .*: the check of out exited with code 1\n", rejected.out)
        assert apply_port(world, tmp_path, "8092").code == 0
        assert apply_port(world, tmp_path, "80 oops").code == 5
        assert succeed(world, "kv", "get", "flags/web/port").strip() == "8092"
        assert apply_port(world, tmp_path, "8092", "--wait", "--min-programs", "1").code == 0


def test_a_watch_tells_a_stopped_daemon_from_a_wrong_value_without_an_option(world, tmp_path):
    def put(value, *options):
        return world.run("kv", "put", "daemon/mode", value, *options)

    world.client.put("daemon/mode", "first")
    reload = "test ! -e stopped && ! grep -q wrong out && cp out loaded"
    with watching(tmp_path, '{{ key("daemon/mode") }}', "--", "sh", "-c", reload):
        assert put("second", "--min-programs", "1").code == 0
        wrong = put("wrong")
        assert (wrong.code, "rejected by out" in wrong.stderr) == (5, True), wrong
        assert (put("third").code, (tmp_path / "loaded").read_text()) == (0, "third")
        (tmp_path / "stopped").touch()
        stopped = put("fourth", "--urgent", "--timeout", "5s")
        assert (stopped.code, "fails with the previous values too" in stopped.stderr) == (6, True), stopped
        (tmp_path / "stopped").unlink()
        assert (put("fourth").code, (tmp_path / "loaded").read_text()) == (0, "fourth")


def test_the_upstreams_follow_the_shops_while_the_head_office_is_off(world, tmp_path):
    root, both = world.root, {ADDRESSES["north-a"], ADDRESSES["north-b"]}
    for name in ("north-a", "north-b"):
        succeed(world, "server", "enroll", name, "-o", root / f"{name}.identity")
        world.start(name, root / f"{name}.identity")
    (root / "system.json").write_text(json.dumps(document_for(root)))
    succeed(world, "apply", root / "system.json", "--yes")
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    def request():
        with opener.open(f"http://{ADDRESSES['north-a']}:8080", timeout=5) as response:
            return response.read().decode()

    def wait_for_upstreams(expected):
        def is_current():
            listed = set(re.findall(r"server (\S+):8000;", (root / "nginx.conf").read_text()))
            is_reloaded = not (root / ".nginx.conf.reload").exists()
            return listed == expected and is_reloaded and {request() for _ in range(4)} == expected

        conditions.until(is_current, lambda: (expected, world.log_ends(20)), ignoring=(OSError,))

    wait_for_upstreams(both)
    (tmp_path / "names.j2").write_text(
        "{{ server }} {{ site.name }}{{ (services('mic1') + services('shopp')) | join }}"
    )
    names = world.run(
        "kv", "render", "--no-strict", "--dir", str(world.directory("north-a")), str(tmp_path / "names.j2"), "-"
    )
    assert (names.out, re.findall(r"warning: .*; (.*)", names.stderr)) == ("north-a north", ["did you mean 'shop'?"])
    with socket.create_server((ADDRESSES["north-a"], 8081)):
        world.client.put("flags/port", "8081")
        conditions.until(
            lambda: "but the command exited with code 1" in world.run("status").out,
            "status has a problem",
            conditions.EFFECT_S + 120,  # the script's 100 attempts and two of the role's checks come first
            pause_s=1,
        )
        world.client.put("flags/port", "8080")
    template = "{{ key('flags/note', 'none') }} {{ services('shop', site='north') | length }}"
    with watching(tmp_path, template):
        wait_for_text(tmp_path / "out", "none 2")
        world.cut_power(["c1"])
        broken = root / f"{ADDRESSES['north-b']}.broken"
        broken.touch()
        os.kill(int((root / f"{ADDRESSES['north-b']}.pid").read_text()), signal.SIGKILL)
        wait_for_upstreams({ADDRESSES["north-a"]})
        broken.unlink()
        wait_for_upstreams(both)
        world.cut_power(["north-b"])
        wait_for_upstreams({ADDRESSES["north-a"]})
        wait_for_text(tmp_path / "messages", "the coordinator is not responding")
        world.start("c1")
        world.client.put("flags/note", "back")
        wait_for_text(tmp_path / "out", "back 1")
