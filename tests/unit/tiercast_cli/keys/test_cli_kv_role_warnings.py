"""`kv apply` rejects keys that a role with `settings` cannot take, and warns of those that arrive in another form."""

import msgspec
import pytest

from coordinator.settings import role_checks
from tests.support import builders, mic_world, site_world
from tiercast.api import base
from tiercast.common import limits
from tiercast_core.document import model
from tiercast_core.settings import settings_variables

pytestmark = pytest.mark.anyio
CITIES = "fee: {Москва: 5, Казань: 6}"


class Params(builders.ProcessParams, frozen=True):
    settings: str | None = None
    settings_json: str | None = None


@pytest.fixture
async def world(tmp_path, monkeypatch):
    """The sites b1 and b3 take `till/` as separate variables, and b2 takes it as JSON."""
    process = msgspec.structs.replace(builders.CATALOGUE["process"], params=Params)
    monkeypatch.setattr(builders, "CATALOGUE", {**builders.CATALOGUE, "process": process})
    monkeypatch.chdir(tmp_path)
    plain = msgspec.json.decode(model.canonical(site_world.document(site_world.COUNTRIES)))
    for site, more in (("b1", {}), ("b2", {"settings_json": "NODE_CONFIG"}), ("b3", {})):
        plain["roles"][f"till-{site}"] = {"type": "process", "params": {"command": ["a"], "settings": "till/", **more}}
        plain["structure"][site][f"{site}-a"].append(f"till-{site}")
    async with (made := site_world.World()).leader():
        source = base.Source(files=(mic_world.file(msgspec.convert(plain, model.Document)),))
        await made.call(base.Verb.APPLY, base.Apply(source=source))
        yield made


def role_warnings(done):
    assert done.exit == (3 if "no change of" in done.stderr else 0), done
    return [line for line in done.stderr.splitlines() if line.startswith(("warning: for the role", "  for the role"))]


async def dry_run(world, text, prefix="till/"):
    return await world.tiercast("kv", "apply", "-", prefix, "--dry-run", stdin=text.encode())


@pytest.mark.parametrize(
    ("text", "prefix", "expected"),
    [
        ("tax: 19", "till/", None),
        (CITIES, "other/", None),
        (CITIES, "till/", "fee/Казань and fee/Москва would both set"),
        (f"till: {{{CITIES}}}", "/kv/", "fee/Казань and fee/Москва would both set"),
        ("fee: {Köln: 5}", "till/", "outside ASCII: fee/Köln"),
        ("banner: null", "till/", None),
    ],
)
async def test_a_dry_run_without_a_schema_names_the_roles_and_the_keys(world, text, prefix, expected):
    found = role_warnings(await dry_run(world, text, prefix))
    assert [expected in one and "roles till-b1, till-b3," in one for one in found] == [True] * bool(expected)


async def test_an_oversized_value_concerns_both_kinds_of_roles(world):
    found = role_warnings(await dry_run(world, "logo: " + "x" * settings_variables.VARIABLE_BYTES))
    assert [("too large" in one, "till-b2" in one) for one in found] == [(True, False), (True, True)]


async def test_a_subfolder_is_checked_with_the_other_keys_only_for_a_token_that_may_read_them(world):
    await world.tiercast("kv", "put", "till/db_port", "1")
    (warning,) = role_warnings(await dry_run(world, "port: 2", "till/db/"))
    assert "db/port and db_port" in warning
    world.user = await world.account("ci", "kv:/kv/till/db/:rw")
    assert role_warnings(await dry_run(world, "port: 2", "till/db/")) == []


async def test_each_role_is_checked_with_the_values_of_its_site(world):
    schema = {"properties": {"zip": {"type": "string"}, "fee": {"additionalProperties": {"type": "integer"}}}}
    sections = "label:country=fr:\n  fee: {Казань: 6}\nsite:b1:\n  fee: !reset\nsite:b2:\n  zip: '12345'\n"
    done = await world.kv_apply("zip: AB1\nfee: {Москва: 5}", sections, "--dry-run", schema=schema)
    (collision,) = role_warnings(done)
    assert ("role till-b3," in collision, "would both set" in collision) == (True, True)


async def test_a_stored_collision_blocks_no_other_change(world):
    for key in ("till/db_port", "till/db/port"):
        await world.tiercast("kv", "put", key, "1")
    done = await dry_run(world, "tax: 19")
    assert (done.exit, "would both set" in done.stderr) == (0, True)
    assert (await dry_run(world, "db-port: 2")).exit == 3


async def test_the_rejection_does_not_depend_on_the_wording_or_the_number_of_warnings(world, monkeypatch):
    monkeypatch.setattr(role_checks, "_format_warning", lambda _warning, _group: "reworded")
    monkeypatch.setattr(role_checks, "WARNINGS", 1)
    for key in ("till/a_b", "till/a/b"):
        await world.tiercast("kv", "put", key, "1")
    assert [(await dry_run(world, text)).exit for text in ("tax: 19", CITIES)] == [0, 3]


async def test_the_warnings_of_a_coordinator_without_codes_still_reject_only_new_faults(world, monkeypatch):
    describe = role_checks.Check._describe
    monkeypatch.setattr(role_checks.Check, "_describe", lambda *given: (describe(*given)[0], msgspec.UNSET))
    await world.tiercast("kv", "put", "till/logo", "x" * settings_variables.VARIABLE_BYTES)
    assert [(await dry_run(world, text)).exit for text in ("tax: 19", CITIES)] == [0, 3]


async def test_a_folder_that_is_too_large_to_check_is_still_applied(world, monkeypatch):
    monkeypatch.setattr(limits, "KV_CHECKED_KEYS", 1)
    done = await dry_run(world, "a: 1\nb: 2")
    assert (done.exit, "it is not known" in done.stderr) == (0, True)
