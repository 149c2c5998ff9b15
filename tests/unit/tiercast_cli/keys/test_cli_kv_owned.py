"""`kv apply` and `kv revert` in owned folders: schemas, simultaneous commands, passwords and `--wait`."""

import itertools
import json
import pathlib
import re

import msgspec
import pytest

from tests.support import conditions, fake_mic, fake_mic_kv, history_world, simulated_chain, terminal
from tiercast.api import base, kv, readers
from tiercast_core.document import model

pytestmark = pytest.mark.anyio
V = base.Verb
SHOP = {"properties": {"port": {"type": "integer"}, "tls": {"type": "boolean"}, "name": {"type": "string"}}}
NO_PLAIN_465 = {"not": {"properties": {"tls": {"const": False}, "port": {"const": 465}}, "required": ["tls", "port"]}}
SECRET = {"properties": {"name": {}, "password": {"anyOf": [{"type": "string", "writeOnly": True}, {"type": "null"}]}}}


def save(name, text, encoding="utf-8"):
    pathlib.Path(name).write_text(text, encoding=encoding)


class World(history_world.World):
    user = None
    """The token of the commands, unless it is the administrator's."""

    async def ask(self, served, verb, query=None, **how):
        return await super().ask(served, verb, query, **({"token": self.user} if self.user else {}) | how)

    async def kv_apply(self, text, *words, schema=None, prefix="shop/", **how):
        if schema is not None:
            save("schema.json", json.dumps(schema))
            words += ("--schema", "schema.json")
        return await self.tiercast("kv", "apply", "-", prefix, *words, stdin=text.encode(), **how)

    async def write(self, text, *words, **how):
        done = await self.kv_apply(text, "--yes", "-o", "json", *words, **how)
        assert done.exit == 0, done
        return done.json()["revision"]

    async def ack(self, pid, **fields):
        await self.call(V.KV_ACK, readers.Ack(prefix="shop/", id=str(pid), host="w", program="shop", pid=pid, **fields))

    def once(self, text, *words):
        """Return a hook that lets another apply win the race."""
        pending = [text]

        async def race():
            if pending:
                await self.write(pending.pop(), *words)

        return race


@pytest.fixture
async def world(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    async with (running := World()).leader():
        yield running


async def test_a_reader_previews_a_schema_that_only_its_owner_can_write_with_the_keys(world):
    tokens = [await world.account(name, scope) for name, scope in (("pr", "kv:shop/:r"), ("ci", "schema:shop/"))]
    world.user = tokens[0]
    preview = await world.kv_apply("port: 1", "--dry-run", "--detailed-exitcode", schema=SHOP)
    assert (preview.exit, preview.out.splitlines()[:2]) == (2, ["+ schema of shop/", "    + name"])
    assert (await world.kv_apply("prot: 1", "--dry-run", schema=SHOP)).exit == 3
    assert (await world.kv_apply("port: 1", "--yes", schema=SHOP)).exit == 9
    world.user = tokens[1]
    revision = await world.write("port: 1", schema=SHOP)
    assert [one.revision for one in (await world.read("shop/", prefix=True)).entries] == [revision] * 2
    assert (await world.kv_apply("port: 1", "--detailed-exitcode", schema=SHOP)).out == "no changes\n"
    assert (await world.kv_apply("port: x", "--yes")).exit == 3
    assert (await world.tiercast("kv", "import", stdin=b'{"key": "shop/port", "value": "x"}')).exit == 3
    removed = await world.kv_apply("port: 1", "--no-schema", "--yes", "--detailed-exitcode", "-o", "json")
    assert (removed.exit, removed.json()["changes"], removed.json()["schema"]["old"]) == (2, [], SHOP)
    await world.write("port: x")


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
async def test_later_files_override_earlier_ones_under_a_schema_in_yaml(world, encoding):
    files = {"a.yaml": "port: 1\r\nname: a", "b.yaml": "port: 2", "s.yaml": "properties: {port: {}, name: {}}", "0": ""}
    for name, text in files.items():
        save(name, text, encoding)
    words = ("kv", "apply", "--schema", "s.yaml", "--yes", "--prune", "a.yaml")
    assert (await world.tiercast(*words, "b.yaml")).exit == 64
    assert (await world.tiercast(*words, "0", "shop/")).exit == 4
    assert (await world.tiercast(*words, "b.yaml", "shop/")).exit == 0
    assert await world.values("shop/") == {"name": "a", "port": "2"}


async def test_two_applies_with_prune_leave_one_of_their_files(world):
    done = await world.kv_apply("a: 1", "--prune", "--yes", before_write=world.once("b: 1", "--prune"))
    assert (done.exit, await world.values("shop/")) == (0, {"a": "1"})


@pytest.mark.parametrize(("other", "code"), [("port: 465", 4), ("name: a", 0)])
async def test_applies_of_separate_keys_both_succeed_unless_they_break_the_schema_together(world, other, code):
    await world.write("tls: true\nport: 587", schema=SHOP | NO_PLAIN_465)
    assert (await world.kv_apply("tls: false", "--yes", before_write=world.once(other))).exit == code
    assert (await world.values("shop/"))["tls"] == ("true" if code else "false")


@pytest.mark.parametrize(("other", "code"), [("port: 465", 4), ("port: 588", 0)])
async def test_a_busy_key_neither_fails_an_apply_nor_hides_another_one(world, other, code):
    await world.write("tls: true\nport: 587", schema=SHOP | NO_PLAIN_465)
    numbers, race = itertools.count(), world.once(other)

    async def disturb():
        await world.put("shop/name", str(number := next(numbers)))
        if number == 2:
            await race()

    assert (await world.kv_apply("tls: false", "--yes", before_write=disturb)).exit == code


async def test_a_subfolder_is_checked_with_the_rest_of_its_owned_folder(world):
    schema = {"properties": {"db": {"properties": {"port": {}}}, "socket": {}}, "not": {"required": ["db", "socket"]}}
    await world.write("socket: a", schema=schema)
    assert (await world.kv_apply("port: 1", "--yes", prefix="shop/db/")).exit == 3
    nested = await world.kv_apply("port: 1", "--dry-run", prefix="shop/db/", schema={})
    assert (bool(nested.exit), "overlap" in nested.stderr) == (True, True), nested


async def test_a_folder_larger_than_a_transaction_gets_its_first_schema(world):
    for start in (0, 350):
        await world.write(json.dumps(dict.fromkeys(range(start, start + 350), 1)))
    text = json.dumps(dict.fromkeys(range(700), 1) | {0: 2})
    await world.write(text, "--prune", schema={"additionalProperties": {"type": "integer"}})
    await world.call(V.KV_PUT, kv.Put(key="shop/1", value="x"), "usage")


async def test_the_difference_names_only_another_account(world):
    await world.write("port: 1\ntls: true\nname: a", schema=SHOP)
    token = await world.account("eve")
    await world.put("shop/port", "2", token)
    await world.call(V.KV_DELETE, kv.Delete(key="shop/tls"), token=token)
    assert (await world.kv_apply("port: 1\ntls: true\nname: b", "--dry-run")).out.splitlines()[:3] == [
        "~ shop/name: a -> b",
        "~ shop/port: 2 -> 1 (last changed by eve)",
        "+ shop/tls: true (deleted by eve)",
    ]


async def test_a_rewind_of_the_parent_of_owned_folders_names_them_instead_of_a_later_moment(world):
    first = await world.write("port: 1", schema=SHOP, prefix="teams/shop/")
    done = await world.tiercast("kv", "revert", "teams/", "--prefix", "--to", str(first), "--yes")
    assert (done.exit, "at a time: teams/shop/" in done.stderr, "later moment" in done.stderr) == (4, True, False)


async def test_a_schema_in_json_may_have_comments_but_no_missing_value(world):
    save("schema.json", '{"properties": {\n// "port": {},\n"name": {}}}')
    await world.write("name: a", "--schema", "schema.json")
    assert "expected one of name " in (await world.kv_apply("zone: 1", "--yes")).stderr
    save("schema.json", '{"properties": {\n"name": {"default": }}}')
    assert "schema.json:2" in (await world.kv_apply("name: a", "--yes", "--schema", "schema.json")).stderr


async def test_a_rewind_restores_the_schema_with_the_keys(world):
    first = await world.write("port: 1", schema=SHOP)
    await world.write("host: a", "--prune", schema={"properties": {"host": {}}})
    assert "(schema set)" in (await world.tiercast("kv", "history", "shop/", "--prefix")).out
    done = await world.tiercast("kv", "revert", "shop/", "--prefix", "--to", str(first), "--yes")
    assert (done.exit, "~ schema of shop/" in done.out, await world.values("shop/")) == (0, True, {"port": "1"})
    await world.call(V.KV_PUT, kv.Put(key="shop/host", value="a"), "usage")


@pytest.mark.parametrize("form", ["yaml", "json"])
async def test_an_export_of_an_owned_folder_applies_without_changes(world, form):
    schema = {"properties": {"free": {"type": "object"}, "a": {"type": "string"}, "b": {"type": ["string", "null"]}}}
    await world.write("free: {a/b: false, c: '1'}\na: 'null'\nb:", schema=schema)
    exported = await world.tiercast("kv", "export", "shop/", "-o", form)
    assert (await world.kv_apply(exported.out, "--prune")).out == "no changes\n"


async def test_tables_and_differences_hide_a_password_that_reads_show(world):
    keys = model.Keys(history=("flags/",), schemas={"flags/": SECRET})
    assert (await world.apply(world.served, msgspec.structs.replace(history_world.document(), keys=keys)))[0] == ""
    first = await world.put("flags/password", "walrus-1")
    await world.put("flags/password", "walrus-2")
    for command in (
        "apply - flags/ --prune --dry-run",
        "revert flags/password --dry-run",
        f"revert flags/ --prefix --to {first} --dry-run",
        "history flags/password",
        "get --prefix",
    ):
        text, data = [
            await world.tiercast("kv", *command.split(), *more, stdin=b"name: a") for more in ((), ("-ojson",))
        ]
        assert ("(hidden)" in text.out, "walrus" in text.out + text.stderr) == (True, False)
        assert ("walrus" in data.out) == ("--dry-run" not in command)
    assert (await world.tiercast("kv", "get", "flags/password")).out == "walrus-2\n"


@pytest.mark.parametrize(
    "text", ["name: a", "password: walrus", "{password: walrus, password: walrus}", "password: 'walrus"]
)
async def test_no_error_about_an_owned_folder_shows_a_password(world, text):
    await world.put("shop/password", "walrus")
    done = await world.kv_apply(text, "--prune", "--dry-run", schema=SECRET)
    assert (done.exit, "walrus" in done.out + done.stderr) == (3, False), done


@pytest.mark.parametrize("is_owned", [True, False])
async def test_no_message_quotes_a_password_that_yaml_reads_as_something_else(world, is_owned):
    if not is_owned:
        keys = model.Keys(schemas={"shop/": SECRET})
        assert (await world.apply(world.served, msgspec.structs.replace(history_world.document(), keys=keys)))[0] == ""
    values = "*walrus", "!walrus x", "{walrus}", "{walrus, walrus}", "{walrus/1}", "{walrus: {a: 1}}", "[{walrus: 1}]"
    for text in (*(f"password: {value}" for value in values), "password:walrus\nname: a"):
        done = await world.kv_apply(text, "--dry-run", schema=SECRET if is_owned else None)
        assert "walrus" not in done.out + done.stderr, text
        assert done.exit == 3 or "[" in text, done


async def test_a_rejection_fails_every_wait_until_the_folder_is_reverted(world):
    good = await world.write("port: 1", schema=SHOP)
    bad = await world.write("port: 100")
    await world.ack(1, revision=bad, keys=1)
    await world.ack(2, revision=good, rejected=bad, keys=1, reason="port:\ntoo high")
    done = await world.kv_apply("port: 100", "--wait")
    assert (done.exit, done.out.splitlines()[1:]) == (
        5,
        [
            "1 of 2 reporting processes use the current settings",
            f"rejected by shop on w (pid 2), which keeps revision {good}: port:\\ntoo high",
        ],
    )
    assert re.search(rf"shop +w +2 +{good} +rejected", (await world.tiercast("kv", "readers", "shop")).out)
    assert (await world.kv_apply("port: 100", "--wait", "--dry-run")).exit == 0
    assert re.findall("`tiercast (.*)`", done.stderr) == ["kv history shop/ --prefix"]
    rewind = ("kv", "revert", "shop/", "--prefix", "--to", str(good))
    assert (await world.tiercast(*rewind, "--yes", "--wait", "--timeout", "0s")).exit == 6
    staged = world.served.ctx.kv.owned.staged
    await conditions.eventually(lambda: staged[b"/kv/shop/"].change.is_written)
    assert await world.values("shop/") == {"port": "1"}


async def test_only_an_explicit_wait_warns_that_a_folder_has_no_programs(world):
    for words in (("--wait",), ()):
        done = await world.kv_apply(f"name: n{len(words)}", "--yes", *words)
        assert (done.exit, "no program" in done.stderr) == (0, bool(words))


@pytest.mark.parametrize(
    ("line", "text"),
    [
        ("put shop/port 100", ""),
        ("del shop/port", ""),
        ("del sho --prefix --yes", ""),
        ("del shop/port --purge", ""),
        ("apply - shop/ --yes", "port: 100"),
        ("import --yes", '{"key": "shop/port", "value": "100"}\n{"key": "other/a", "value": "1"}'),
    ],
)
@pytest.mark.parametrize(("words", "code"), [((), 5), (("--no-wait",), 0)])
async def test_every_write_reports_a_rejection_without_a_schema_or_an_option(world, line, text, words, code):
    good = await world.write("port: 1")
    await world.ack(1, revision=good, rejected=good + 1000, keys=1, reason="too high")
    done = await world.tiercast("kv", *line.split(), *words, stdin=text.encode())
    assert (done.exit, "rejected by shop on w" in done.out + done.stderr) == (code, bool(code))
    assert ("tiercast kv history" in done.stderr) == bool(code)
    assert "after writing 0" not in done.stderr


async def test_a_token_for_one_key_learns_of_a_rejection_and_other_folders_do_not(world):
    await world.ack(1, rejected=1000, keys=1, reason="too high")
    assert (await world.tiercast("kv", "put", "shopping", "1", "-o", "json")).json()["is_followed"] is False
    assert (await world.tiercast("kv", "del", "shop/a", "--no-wait", "-o", "json")).json()["has_clients"] is True
    lines = b'{"key": "shopping/a", "value": "1"}\n{"key": "shoes/a", "value": "1"}'
    assert (await world.tiercast("kv", "import", "--wait", stdin=lines)).exit == 0
    world.user = await world.account("ci", "kv:shop/port:rw")
    done = await world.tiercast("kv", "put", "shop/port", "100")
    assert (done.exit, "too high" in done.stderr) == (5, False)


@pytest.fixture
def cli(tmp_path):
    return terminal.Terminal(tmp_path)


DONE = readers.Readers(revision=50, current=1)
OUTAGE = base.Problem("no_coordinator", "no leader")


@pytest.mark.parametrize(
    ("states", "waiting", "code"),
    [
        ([OUTAGE, readers.Readers(revision=50, collecting_s=30), DONE], (), 0),
        ([readers.Readers(revision=50, current=1, silent=1)], (), 0),
        ([readers.Readers(revision=50, current=1, collecting_s=30)], (), 6),
        ([readers.Readers(revision=50, current=1, overflow=True)], (), 6),
        ([readers.Readers(revision=50, waiting=1), OUTAGE], (), 6),
        ([DONE], ("n1",), 6),
    ],
)
def test_wait_succeeds_only_with_a_complete_count(cli, states, waiting, code):
    cli.system.answers |= {
        V.KV_SCHEMAS: kv.FolderSchemas(schemas=(kv.FolderSchema(prefix="/kv/app/", text="{}", owned=True),)),
        V.KV_STAGE: fake_mic_kv.written(50),
        V.KV_READERS: list(states),
        V.KV_DELIVERY: kv.Delivery(revision=50, confirmed=1, waiting=waiting),
    }
    assert cli.run("kv", "apply", "-", "app/", "--yes", "--wait", stdin=b"a: 1").exit == code


def test_a_rewind_warns_of_a_wrong_clock_before_it_asks(cli):
    past = msgspec.structs.replace(fake_mic.GOOD[V.KV_PAST], time_warning="times run backwards")
    cli.system.answers |= {V.KV_PAST: past, V.KV_STAGE: fake_mic_kv.written(50)}
    done = cli.run("kv", "revert", "app/", "--prefix", "--to", "15m", typed="y\n")
    assert (done.exit, "warning: times run backwards" in done.stderr.partition("[y/N]")[0]) == (0, True)


async def test_a_plan_warns_if_a_schema_waits_for_the_last_stage():
    def source(version, schema):
        return f"{simulated_chain.with_applications(2, version)}\nkeys: {json.dumps({'schemas': {'shop/': schema}})}"

    async with simulated_chain.running(2, source("1", SHOP)) as chain:
        for schema, stages, warns in ((SECRET, ("1", "rest"), True), (SECRET, (), False), (SHOP, ("1", "rest"), False)):
            applied = await chain.apply(source("2", schema), stages=stages, keep=0, dry_run=True)
            assert ("only in the last stage" in applied["plan_text"]) == warns


async def test_kv_configure_has_the_options_that_its_hints_suggest(world):
    for option in ("--urgent", "--replace", "--now", "--skip-frozen"):
        done = await world.tiercast("kv", "configure", "shop/", "--history", "--dry-run", option)
        assert done.exit == 0, done


async def test_a_document_cannot_let_servers_write_in_an_owned_folder(world):
    await world.write("port: 1", schema=SHOP)
    document = msgspec.structs.replace(history_world.document(), keys=model.Keys(report=("shop/{server}/",)))
    assert (await world.apply(world.served, document))[0] == "refused"


async def test_a_token_for_a_subfolder_learns_only_its_rules_and_still_applies_and_waits(world):
    public = {"properties": {"tls": {"$ref": "#/$defs/Flag"}, "pin": {"writeOnly": True}}}
    definitions = {"Public": public, "Flag": {"type": "boolean"}, "Margin": {"default": "walrus"}}
    fields = {"pub": {"$ref": "#/$defs/Public"}, "billing": {"$ref": "#/$defs/Margin"}}
    good = await world.write("pub: {tls: false}", schema={"properties": fields, "$defs": definitions})
    token = await world.account("part", "kv:shop/pub/:rw")
    for key in ("shop/pub/", "shop/pub/t", "shop/pub/tls/a/b"):
        text = json.dumps(await world.call(V.KV_SCHEMAS, kv.ReadSchemas(key=key), token=token))
        assert ("boolean" in text, "walrus" in text, "billing" in text) == ("a/b" not in key, False, False)
    world.user = token
    bad = await world.write("tls: yes", prefix="shop/pub/")
    assert (await world.tiercast("kv", "get", "shop/pub/tls")).out == "true\n"
    done = await world.kv_apply("pin: *walrus", "--dry-run", prefix="shop/pub/")
    assert (done.exit, "walrus" in done.stderr) == (3, False)
    world.user = None
    await world.ack(1, revision=good, rejected=bad, keys=1)
    world.user = token
    done = await world.kv_apply("tls: yes", "--wait", prefix="shop/pub/")
    assert (done.exit, done.out.splitlines()[-1]) == (5, "rejected by 1 program")


@pytest.mark.parametrize(("text", "cause"), [("[1]", "a schema must be an object"), ("a: &b {}", "anchors")])
async def test_a_schema_file_gets_no_advice_about_the_document(world, tmp_path, text, cause):
    (file := tmp_path / "unusable.yaml").write_text(text)
    done = await world.tiercast("kv", "apply", "-", "shop/", "--schema", str(file), stdin=b"a: 1")
    assert (done.exit, cause in done.stderr, "hint:" in done.stderr) == (64, True, False)
