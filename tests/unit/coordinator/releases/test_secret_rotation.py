"""Rotating many secrets in one revision, and generating the secrets that a role is missing."""

import pytest

from tests.support import mic_world, secret_world
from tiercast.api import base, secrets
from tiercast.common import limits

pytestmark = pytest.mark.anyio
Verb, NAME = base.Verb, secret_world.NAME


async def rotate(system, *patterns, how=None, **options):
    request = secrets.Rotate(patterns=patterns, **options)
    return await system.world.ask(system.at, Verb.SECRET_ROTATE, request, **(how or {}))


async def test_a_rotation_gives_each_matching_secret_its_own_password_in_one_revision():
    async with secret_world.running(b"one") as system:
        await system.put(b"two", "db/unused")
        await system.put(b"three", "mail")
        before = system.at.ctx.state.version.revision
        assert (await rotate(system, "db/*", dry_run=True))[0] == ""
        assert await system.get() == b"one"
        for _ in range(2):
            code, answer = await rotate(system, "db/*", keep=0, how={"request": "same"})
            assert code == "", answer
            assert answer["secrets"] == [
                {"name": NAME, "version": 2, "in_use": True},
                {"name": "db/unused", "version": 2, "in_use": False},
            ]
        assert system.at.ctx.state.version.revision == before + 1
        used, unused = await system.fetch("n1"), await system.get("db/unused")
        assert used != unused
        assert all(len(value) == 32 and value.isalnum() for value in (used, unused))
        assert await system.get("mail") == b"three"


async def test_a_rejected_rotation_changes_no_secret(monkeypatch):
    async with secret_world.running(b"one") as system:
        await system.put(b"-----BEGIN KEY-----\nabc\n", "db/key")
        assert (await rotate(system, "db/*"))[0] == "refused"
        assert (await rotate(system, NAME, "bd/*"))[0] == "not_found"
        await system.world.add(system.at, "ci", "operator")
        for scopes in ((), ("secrets:db/:r", "secrets:db/key:rw")):
            token = await system.world.new_token(system.at, "ci", scopes=scopes)
            assert (await rotate(system, "db/key", NAME, how={"token": token}))[0] == "not_allowed"
        monkeypatch.setattr(limits, "SECRETS_PER_CHANGE", 1)
        assert (await rotate(system, NAME, "db/key"))[0] == "too_large"
        assert await system.get() == b"one"
        assert (await rotate(system, "db/key"))[1]["secrets"][0]["version"] == 2


async def test_an_apply_generates_the_missing_secret_that_its_plan_announced():
    async with secret_world.running() as system:
        source = base.Source(files=(mic_world.file(secret_world.document(generate=True)),))
        _, planned = await system.ask(Verb.PLAN, base.Plan(source=source))
        assert any(NAME in finding["message"] for finding in planned["findings"])
        assert await system.get() == "not_found"
        code, applied = await system.use(generate=True)
        assert (code, applied["digest"]) == ("", planned["digest"])
        system.obey()
        value = await system.fetch("n1")
        assert (len(value), await system.get()) == (32, value)
        assert b'"generate"' not in system.at.ctx.state.body
        assert (await system.use(generate=True))[1]["unchanged"]


async def test_generate_keeps_an_existing_secret_and_creates_a_missing_one():
    async with secret_world.running(b"one") as system:
        active = system.at.ctx.state.content.digest
        assert (await system.use(generate=True))[1]["digest"] == active
        document = secret_world.document(generate=True)
        document.roles["web2"].params["secrets"] = {"db": {"from": "db/second"}}
        assert (await system.world.apply(system.at, document))[0] == ""
        assert await system.get() == b"one"
        assert len(await system.get("db/second")) == 32


async def test_a_rotation_does_not_hide_that_a_document_would_undo_a_hotfix():
    async with secret_world.running(b"first") as system:
        assert (await system.use(port=81))[0] == ""
        system.obey()
        hotfix = system.at.ctx.state.version.revision
        assert (await system.put(b"second"))[0] == ""
        system.obey()
        source = base.Source(files=(mic_world.file(secret_world.document()),))
        _, planned = await system.ask(base.Verb.PLAN, base.Plan(source=source))
        undoing = [one["message"] for one in planned["plan"]["warnings"] if one["rule"] == "undoes"]
        assert [f"revision {hotfix} " in message for message in undoing] == [True]
