"""What validation and a plan say about the folders that roles read."""

import msgspec
import pytest

from coordinator.releases.revisions import settings_warnings
from tests.support import builders, mic_world, people_world, site_world
from tiercast.api import base, kv
from tiercast_core.document import model, validation

pytestmark = pytest.mark.anyio


class Params(builders.ProcessParams, frozen=True):
    keys: tuple[str, ...] = ()
    settings: str | None = None


@pytest.fixture(autouse=True)
def _process_type(monkeypatch):
    process = msgspec.structs.replace(builders.CATALOGUE["process"], params=Params)
    monkeypatch.setattr(builders, "CATALOGUE", {**builders.CATALOGUE, "process": process})


def document(params, copies=1, publish=("till/",), report=("till/state/{server}/",)):
    plain = msgspec.json.decode(model.canonical(mic_world.basic()))
    names = [f"till-{number}" for number in range(copies)]
    plain["schema"], plain["keys"] = model.SOURCE_SCHEMA, {"publish": publish, "report": report}
    plain["templates"] = {"till": {"type": "process", "params": {"command": ["till"], **params}}}
    plain["roles"] |= {name: {"like": "till"} for name in names}
    plain["structure"]["central"][mic_world.C1] += names
    return msgspec.convert(plain, model.Document)


def warned_parameters(target):
    found = validation.validate(target, mic_world.catalogue())
    assert all(one.severity == "warning" for one in found)
    return [one.path[-1] for one in found if one.rule == "S18"]


async def plan_warnings(world, served, target, **how):
    request = base.Plan(source=base.Source(files=(mic_world.file(target),)))
    code, planned = await world.ask(served, base.Verb.PLAN, request, **how)
    assert code == "", planned
    return [line for line in planned["text"].splitlines() if line.startswith("warning settings")]


@pytest.mark.parametrize(
    ("published", "expected"),
    [("till/", []), ("till/{site}/", []), ("til/", ["settings"]), ("till/central/prices/", ["settings"])],
)
def test_the_folder_in_settings_must_be_published_as_a_whole(published, expected):
    assert warned_parameters(document({"settings": "till/central/"}, publish=[published])) == expected


@pytest.mark.parametrize(
    ("command", "is_recommended"),
    [
        (["/opt/bin/tiercast", "kv", "exec", "--local", "--restart", "till/", "--", "till"], True),
        (["sh", "-c", "exec tiercast kv exec till/ --restart -- till"], True),
        (["tiercast", "kv", "exec", "till/", "--", "till", "--restart"], False),
        (["till", "--restart"], False),
        (["tiercast", "kv", "exec", "till/", "--restart", "--env-prefix=", "--", "till"], False),
        (["tiercast", "kv", "exec", "till/", "--restart", "--separator", "__", "--", "till"], False),
        (["sh", "-c", "exec tiercast kv exec till/ --restart --secrets till/ -- till"], False),
        (["tiercast", "kv", "exec", "till/", "--restart", "--", "till", "--secrets", "till/"], True),
    ],
)
def test_settings_is_recommended_instead_of_kv_exec_with_restart(command, is_recommended):
    assert warned_parameters(document({"command": command})) == ["command"] * is_recommended


@pytest.mark.parametrize("params", [{"settings": "till/a/"}, {"keys": ["till/a/", "till/flag", "till/state/c1/"]}])
async def test_a_plan_names_an_empty_folder_until_it_has_a_key(params):
    world = people_world.World(document=document({}))
    async with world.running() as (served, _):
        (warning,) = await plan_warnings(world, served, document(params))
        assert "no keys in till/a/, so" in warning
        await world.add(served, "eve", "administrator")
        token = await world.new_token(served, "eve", scopes=("cfg:rw",))
        hidden = await plan_warnings(world, served, document(params), token=token)
        await world.ask(served, base.Verb.KV_PUT, kv.Put(key="till/a/tax", value="19"))
        assert await plan_warnings(world, served, document(params), token=token) == hidden
        assert await plan_warnings(world, served, document(params)) == []


async def test_a_folder_that_has_only_values_by_site_is_not_called_empty(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    world = site_world.World()
    async with world.leader():
        await world.label({"central": "de"})
        done = await world.kv_apply("tax: 19", "site:central:\n  printer: {port: usb0}\n")
        assert done.exit == 0, done.stderr
        assert await plan_warnings(world, world.served, document({"settings": "till/printer/"}, report=())) == []


async def test_a_plan_says_which_folders_it_has_not_checked(monkeypatch):
    monkeypatch.setattr(settings_warnings, "CHECKED", 1)
    world = people_world.World(document=document({}))
    async with world.running() as (served, _):
        empty, unchecked = await plan_warnings(world, served, document({"keys": ["till/a/", "till/b/"]}))
        assert ("till/a/" in empty, "till/b/" in empty, "till/b/" in unchecked) == (True, False, True)


async def test_a_plan_does_not_warn_of_replicas_that_take_turns():
    world = people_world.World(document=document({"settings": "till/"}))
    async with world.running() as (served, _):
        assert await plan_warnings(world, served, document({"settings": "till/"}, 2)) == []
