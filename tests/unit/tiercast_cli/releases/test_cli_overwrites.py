"""The commands overwrite the work of another account only after `--overwrite`, or after a question of its own."""

import pytest

from tests.support import history_world, mic_world, terminal
from tiercast.api import base

pytestmark = pytest.mark.anyio
NO_WAIT = ("--wait", "none")


@pytest.fixture
async def world():
    """Bob has given `menu/` a history."""
    made = history_world.World()
    async with made.leader():
        await made.add(made.served, "bob", "administrator")
        made.bob = await made.new_token(made.served, "bob")
        await as_bob(made, base.Verb.APPLY, "flags/", "menu/")
        yield made


async def as_bob(world, verb, *prefixes):
    source = base.Source(files=(mic_world.file(history_world.document(*prefixes)),))
    await world.call(verb, base.Apply(source=source), token=world.bob)


def prefixes(world):
    return world.served.ctx.state.document.keys.history


@pytest.mark.parametrize(
    ("words", "typed", "code", "is_overwritten"),
    [
        (["--yes"], "y\ny\n", 4, False),
        (["--dry-run"], "", 4, False),
        ([], "n\ny\n", 0, False),
        ([], "y\nn\n", 0, False),
        ([], "y\ny\n", 0, True),
        (["--overwrite"], "y\n", 0, True),
        (["--overwrite", "--yes"], "", 0, True),
    ],
)
async def test_an_outdated_file_needs_its_own_confirmation(world, tmp_path, words, typed, code, is_overwritten):
    (file := tmp_path / "old.json").write_text(mic_world.file(history_world.document("flags/")).text)
    done = await world.tiercast("apply", str(file), *words, *NO_WAIT, typed=typed)
    assert (done.exit, "menu/" not in prefixes(world)) == (code, is_overwritten), done
    assert "by bob" in done.stderr


async def test_a_command_that_edits_the_active_document_confirms_only_a_prepared_revision(world):
    assert (await world.tiercast("kv", "configure", "menu/", "--no-history", "--yes", *NO_WAIT)).exit == 0
    assert prefixes(world) == ("flags/",)
    await as_bob(world, base.Verb.PREPARE, "flags/", "tills/")
    words = ("kv", "configure", "signs/", "--history", "--yes", *NO_WAIT)
    assert (await world.tiercast(*words)).exit == 4
    assert (await world.tiercast(*words, "--overwrite")).exit == 0


def test_a_request_without_a_conflict_has_no_field_that_an_older_coordinator_rejects(tmp_path):
    cli = terminal.Terminal(tmp_path)
    (file := tmp_path / "new.json").write_text(mic_world.file(mic_world.basic()).text)
    bodies, call = [], cli.system.call
    cli.system.call = lambda ask: bodies.append(ask.body or b"") or call(ask)
    for words in (["--yes"], [], ["--prepare"]):
        assert cli.run("apply", str(file), *words, *NO_WAIT, typed="y\n").exit == 0
    assert any(b"source" in one for one in bodies)
    assert not any(b"overwrite" in one for one in bodies)
