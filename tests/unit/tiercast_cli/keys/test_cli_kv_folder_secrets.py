"""`kv apply` with files that have passwords, against a coordinator in the test's process."""

import json
import types

import msgspec
import pytest

from coordinator.secrets import records
from coordinator.settings import role_checks
from tests.support import owned_world
from tiercast.api import base, kv, secrets
from tiercast_cli.console import exits
from tiercast_cli.keys import kv_remaining_copies

pytestmark = pytest.mark.anyio
WORD, NEXT = "Xk3vT9qLm2Rw", "Zp7nB4sYc8Hd"
ENV = "DB_HOST=db\nDB_PASSWORD={}\nDATABASE_URL=postgres://app:${{DB_PASSWORD}}@db/shop\nNOTE=a${{DB_PASSWORD}}\n"


class Shop:
    def __init__(self, world, directory):
        self.world, self.directory = world, directory

    async def apply(self, text, *options, name=".env", code=exits.Exit.OK, typed=""):
        (file := self.directory / name).write_text(text)
        words = ("kv", "apply", str(file), "shop/", *options, *(() if typed else ("--yes",)))
        done = await self.world.tiercast(*words, typed=typed)
        assert done.exit == code, done
        return done.out + done.stderr

    async def keys(self):
        return await self.world.values("shop/")

    async def secrets(self):
        found = {}
        for name in await records.load(self.world.served.ctx):
            answer = await self.world.call(base.Verb.SECRET_REVEAL, secrets.Reveal(name=name))
            value = msgspec.convert(answer, secrets.Value)
            found[name] = value.value.decode(), value.version
        return found

    async def has_stored(self, word):
        """Return whether any key, history or record of the store has a text."""
        await self.world.stored()
        return any(word.encode() in item.key + item.value for item in (await self.world.store.scan(b"/")).items)


@pytest.fixture
async def shop(tmp_path):
    async with (world := owned_world.World()).leader():
        yield Shop(world, tmp_path)


@pytest.mark.parametrize(
    ("name", "text", "entry", "secret"),
    [
        (".env", f"DB_PASSWORD={WORD}", "DB_PASSWORD", "shop/DB_PASSWORD"),
        ("a.yaml", f"db: {{password: {WORD}}}", "db/password", "shop/db/password"),
        ("a.json", json.dumps({"users": [{"apiKey": WORD}]}), "users", "shop/users"),
        ("a.toml", f'[db]\nurl = "mysql://app:{WORD}@db/shop"', "db/url", "shop/db/url"),
        ("a.properties", f"users[0].password={WORD}", "users[0].password", "shop/users_5B_0_5D_.password"),
    ],
)
async def test_a_password_in_any_format_is_neither_printed_nor_written_until_the_user_chooses(
    shop, name, text, entry, secret
):
    for options in ((), ("--dry-run",), ("-o", "json")):
        output = await shop.apply(text, *options, name=name, code=exits.Exit.INVALID)
        assert (WORD in output, "--secrets" in output, "--plain" in output, entry in output) == (
            False,
            True,
            True,
            True,
        )
    assert WORD not in await shop.apply(text, "--secrets", "--dry-run", name=name)
    assert (await shop.keys(), await shop.secrets()) == ({}, {})
    assert WORD not in await shop.apply(text, "--secrets", "-o", "json", name=name)
    assert (await shop.keys(), list(await shop.secrets()), await shop.has_stored(WORD)) == ({}, [secret], False)


async def test_the_entries_that_refer_to_a_password_become_secrets_and_are_rotated_only_with_it(shop):
    await shop.apply(ENV.format(WORD), "--secrets")
    assert "no changes" in await shop.apply(ENV.format(WORD), "--detailed-exitcode")
    assert await shop.keys() == {"DB_HOST": "db"}
    assert {version for _, version in (await shop.secrets()).values()} == {1}
    await shop.apply(ENV.format(NEXT), "--dry-run", "--detailed-exitcode", code=exits.Exit.CHANGES)
    output = await shop.apply(ENV.format(NEXT) + "LATER=${NOTE}\n")
    assert await shop.secrets() == {
        "shop/DB_PASSWORD": (NEXT, 2),
        "shop/DATABASE_URL": (f"postgres://app:{NEXT}@db/shop", 2),
        "shop/NOTE": (f"a{NEXT}", 2),
        "shop/LATER": (f"a{NEXT}", 1),
    }
    assert (NEXT in output, await shop.has_stored(NEXT), await shop.has_stored(WORD)) == (False, False, False)


@pytest.mark.parametrize(
    ("name", "text", "names"),
    [
        ("a.yaml", f"password: &p {WORD}\nother: *p\nall: [*p]\nuser: shop", {"password", "other", "all"}),
        (".env", f"A={WORD}\nuser=shop\nURL=redis://${{user}}:${{A}}@cache", {"A", "URL"}),
    ],
)
async def test_an_alias_of_a_password_and_its_source_become_secrets_too(shop, name, text, names):
    await shop.apply(text, "--secrets", name=name)
    assert (await shop.secrets()).keys() == {f"shop/{one}" for one in names}
    assert await shop.keys() == {"user": "shop"}


async def test_the_folder_remembers_a_plain_entry_and_asks_about_a_new_one(shop):
    await shop.apply("API_TOKEN=demo\n", "--plain", "API_TOKEN")
    await shop.apply("OTHER=1\n")
    await shop.apply("API_TOKEN=demo2\n", "--secrets")
    assert await shop.keys() == {"API_TOKEN": "demo2", "OTHER": "1"}
    await shop.apply(f"API_TOKEN=demo2\nDB_PASSWORD={WORD}\n", code=exits.Exit.INVALID)
    await shop.apply("OTHER=1\n", "--plain", "API_TOKNE", code=exits.Exit.USAGE)


async def test_an_entry_that_refers_to_a_secret_cannot_be_plain(shop):
    await shop.apply(ENV.format(WORD), "--secrets", "--plain", "NOTE", code=exits.Exit.INVALID)
    assert (await shop.keys(), await shop.secrets()) == ({}, {})


@pytest.mark.parametrize(
    ("typed", "code", "keys", "count"), [("y\ny\n", 0, 1, 3), ("n\ny\ny\n", 0, 4, 0), ("n\nn\n", 3, 0, 0)]
)
async def test_a_terminal_asks(shop, typed, code, keys, count):
    await shop.apply(ENV.format(WORD), typed=typed, code=code)
    assert (len(await shop.keys()), len(await shop.secrets())) == (keys, count)


async def test_no_secret_is_stored_unless_the_difference_is_confirmed(shop):
    await shop.apply(ENV.format(WORD), typed="y\nn\n", code=exits.Exit.INTERRUPTED)
    assert await shop.secrets() == {}


@pytest.mark.parametrize(
    ("name", "text", "option"),
    [(".env", "A=1", "--keep-names"), ("application.yml", "a: 1", "--env-json SPRING_APPLICATION_JSON")],
)
async def test_the_first_apply_says_how_a_program_gets_the_names_of_its_file(shop, name, text, option):
    assert f"`tiercast kv exec shop/ {option} -- COMMAND`" in await shop.apply(text, name=name)
    assert "kv exec" not in await shop.apply(text.replace("1", "2"), name=name)


async def test_a_stored_password_blocks_nothing_and_leaves_the_history_with_the_printed_command(shop):
    await shop.apply("DB_HOST=db\n")
    await shop.world.put("shop/DB_PASSWORD", WORD)
    await shop.apply(f"DB_HOST=db2\nDB_PASSWORD={WORD}\n")
    await shop.apply(f"DB_HOST=db2\nDB_PASSWORD={NEXT}\n", code=exits.Exit.INVALID)
    output = await shop.apply(f"DB_HOST=db2\nDB_PASSWORD={WORD}\n", "--secrets")
    assert (WORD in output, await shop.keys(), await shop.has_stored(WORD)) == (False, {"DB_HOST": "db2"}, True)
    command = output.partition("`tiercast kv purge-history")[2].partition("`")[0]
    assert (await shop.world.tiercast("kv", "purge-history", *command.split())).exit == exits.Exit.OK
    assert not await shop.has_stored(WORD)
    assert len(await shop.world.changes("shop/DB_HOST")) == 2


async def test_a_purge_of_the_history_keeps_the_key_and_needs_the_right_to_write_it(shop):
    await shop.apply(f"URL=redis://:{WORD}@cache\n", "--plain", "URL")
    await shop.apply("URL=redis://cache\n")
    request = kv.PurgeHistory(keys=("shop/URL",))
    token = await shop.world.account("reader", "kv:shop/:r", "kv:other/:rw")
    await shop.world.call(base.Verb.KV_PURGE_HISTORY, request, "not_allowed", token=token)
    assert (await shop.world.call(base.Verb.KV_PURGE_HISTORY, request))["entries"] == 1
    assert (await shop.keys(), await shop.has_stored(WORD)) == ({"URL": "redis://cache"}, False)
    assert (await shop.world.tiercast("kv", "purge-history", "shop/URL")).exit == exits.Exit.UNEXPECTED


async def test_only_the_purge_of_an_administrator_reaches_the_recent_revisions_and_the_command_says_so(shop):
    await shop.apply(f"URL=redis://:{WORD}@cache\n", "--plain", "URL")
    earlier = kv.Range(key="shop/URL", revision=(await shop.world.store.scan(b"/kv/shop/URL")).revision)
    await shop.apply("URL=redis://cache\n")
    token = await shop.world.account("writer", "kv:shop/:rw")
    purged = await shop.world.call(base.Verb.KV_PURGE_HISTORY, kv.PurgeHistory(keys=("shop/URL",)), token=token)
    assert (purged["is_compacted"], WORD in str(await shop.world.call(base.Verb.KV_GET, earlier))) == (False, True)
    assert "--rev" in kv_remaining_copies.describe(is_compacted=False)
    assert "--rev" not in (await shop.world.tiercast("kv", "purge-history", "shop/URL")).stderr
    await shop.world.call(base.Verb.KV_GET, earlier, "conflict")


async def test_a_get_of_an_entry_that_is_a_secret_names_the_secret(shop):
    await shop.apply(f"DB_HOST=db\nDB_PASSWORD={WORD}\n", "--secrets")
    done = await shop.world.tiercast("kv", "get", "shop/DB_PASSWORD")
    assert (done.exit, done.out, WORD in done.stderr) == (exits.Exit.UNEXPECTED, "", False)
    command = done.stderr.partition("`tiercast ")[2].partition("`")[0]
    assert WORD in (await shop.world.tiercast(*command.split())).out


async def test_deleting_a_stored_password_does_not_print_it(shop):
    await shop.world.put("shop/DB_PASSWORD", WORD)
    assert WORD not in await shop.apply("DB_HOST=db\n", "--prune")


async def test_an_old_file_undoes_a_rotation_only_with_overwrite(shop):
    await shop.apply(f"DB_PASSWORD={WORD}\n", "--secrets")
    await shop.world.call(base.Verb.SECRET_PUT, secrets.Put(name="shop/DB_PASSWORD", value=NEXT.encode()))
    await shop.apply(f"DB_PASSWORD={WORD}\n", code=exits.Exit.CONFLICT)
    assert await shop.secrets() == {"shop/DB_PASSWORD": (NEXT, 2)}
    await shop.apply(f"DB_PASSWORD={WORD}\n", "--overwrite")
    assert await shop.secrets() == {"shop/DB_PASSWORD": (WORD, 3)}


async def test_a_file_replaces_a_secret_that_is_not_the_folders_only_with_overwrite(shop):
    await shop.world.call(base.Verb.SECRET_PUT, secrets.Put(name="shop/DB_PASSWORD", value=NEXT.encode()))
    await shop.apply(f"DB_PASSWORD={WORD}\n", "--secrets", code=exits.Exit.CONFLICT)
    await shop.apply("DB_PASSWORD=(secret)\nMISSING=(secret)\n", code=exits.Exit.CONFLICT)
    await shop.apply(ENV.format("(secret)"), code=exits.Exit.INVALID)
    assert "+ secret shop/DB_PASSWORD" in await shop.apply("DB_PASSWORD=(secret)\n")
    assert (await shop.keys(), await shop.secrets()) == ({}, {"shop/DB_PASSWORD": (NEXT, 1)})


async def test_an_export_applies_without_a_change_and_only_prune_removes_a_secret_from_the_folder(shop):
    await shop.apply(f"db: {{password: 1234, port: 5432}}\nusers: [{{token: {WORD}}}]", "--secrets", name="a.yaml")
    exported = (await shop.world.tiercast("kv", "export", "shop/", "-o", "yaml")).out
    assert "no changes" in await shop.apply(exported, "--prune", name="a.yaml")
    assert "no changes" in await shop.apply("db: {port: 5432}", name="a.yaml")
    assert "- secret shop/db/password" in await shop.apply("db: {port: 5432}", "--prune", name="a.yaml")
    assert "(secret)" not in (await shop.world.tiercast("kv", "export", "shop/", "-o", "yaml")).out


async def test_a_put_cannot_replace_a_secret_of_the_folder_with_a_key(shop):
    await shop.apply(ENV.format(WORD), "--secrets")
    done = await shop.world.tiercast("kv", "put", "shop/DB_PASSWORD", NEXT)
    assert (done.exit, "secret put shop/DB_PASSWORD" in done.stderr) == (exits.Exit.CONFLICT, True)
    assert not await shop.has_stored(NEXT)


async def test_storing_secrets_needs_a_scope_for_each_and_names_no_reader_of_another_folder(shop):
    token = await shop.world.account("ci", "kv:shop/:rw", "secrets:shop/:rw", "secrets:till/:rw")
    for folder, name, code in (
        ("till", "till/a", "not_allowed"),
        ("shop", "hr/a", "not_allowed"),
        ("shop", "shop/a", ""),
    ):
        request = secrets.ApplyFolder(
            folder=f"/kv/{folder}/", names=(name,), values=(b"1",), new_entries=(f"/kv/{name}",)
        )
        await shop.world.call(base.Verb.SECRET_APPLY, request, code, token=token)
    assert list(await shop.secrets()) == ["shop/a"]


@pytest.mark.parametrize("line", [f"clientSecret: {WORD}: a", f'app: {{key: "{WORD}{NEXT}" a}}', f"pwd: *{WORD}"])
async def test_a_syntax_error_quotes_no_line_with_a_password(shop, line):
    assert WORD not in await shop.apply(f"a: 1\n{line}\n", name="a.yaml", code=exits.Exit.INVALID)


async def test_a_field_that_is_write_only_becomes_a_secret_whatever_its_name(shop):
    fields = {"pin": {"type": "string", "writeOnly": True}, "port": {"type": "integer"}}
    (schema := shop.directory / "schema.json").write_text(json.dumps({"properties": fields, "required": [*fields]}))
    text = f"{{pin: {WORD}, port: 80}}"
    await shop.apply(text, "--schema", str(schema), name="a.yaml", code=exits.Exit.INVALID)
    await shop.apply(text, "--schema", str(schema), "--secrets", name="a.yaml")
    assert "no changes" in await shop.apply(text, name="a.yaml")
    assert (await shop.keys(), await shop.secrets()) == ({"port": "80"}, {"shop/pin": (WORD, 1)})


@pytest.mark.parametrize(
    ("entry", "command", "is_obstacle"),
    [({}, "shop", True), ({"environment": "DB_PASSWORD"}, "shop", False), ({}, "{secret:db}", False)],
)
async def test_a_role_that_would_lose_its_password_is_an_obstacle_to_a_downgrade(
    shop, monkeypatch, entry, command, is_obstacle
):
    assert "secrets" not in (before := await shop.world.tiercast("check-downgrade")).out + before.stderr
    await shop.apply(f"DB_HOST=db\nDB_PASSWORD={WORD}\n", "--secrets")
    params = {"command": [command], "secrets": {"db": {"from": "shop/DB_PASSWORD", **entry}}}
    use, role = role_checks._Use(b"/kv/shop/", None, True), types.SimpleNamespace(name="till", params=params)
    monkeypatch.setattr(role_checks, "find_roles", lambda _ctx, _prefix: {use: [role]})
    done = await shop.world.tiercast("check-downgrade")
    assert "ignores these secrets of folders: shop/DB_PASSWORD" in done.out + done.stderr
    assert (bool(done.exit), "without the secrets of their settings: till" in done.out + done.stderr) == (
        is_obstacle,
    ) * 2
