"""A section that drops entries of a mapping without `!override` is rejected, unless it is already stored."""

import json

import pytest

from tests.support import site_world

pytestmark = pytest.mark.anyio
SCHEMA = {
    "properties": {
        "limits": {"type": ["object", "null"], "additionalProperties": {"type": "integer"}},
        "options": {"type": "object"},
        "banner": {"type": "string"},
    }
}
GERMANY = "label:country=de: "
LOSING = [
    ("limits: {a: 1}", "site:b1: {limits: {/pay: 5}}", "limits loses a"),
    ("limits: {a: 1, b: 2}", "site:b1: {limits: {/pay: 5, a: 1}}", "limits loses b"),
    ("limits: {a: 1}", "site:b1: {limits: null}", "limits loses a"),
    ("limits: {a: 1}", "site:b1:\n  limits:\n#   a: 2", "limits loses a"),
    ("options: {a: 1, b: {c: 2}}", "site:b1: {options: {b: {d: 1}}}", "options loses a, b/c"),
    ("banner: x", GERMANY + "{options: {a: 1, b: 2}}\nsite:b1: {options: {b: 3}}", "options loses a"),
    ("banner: x", GERMANY + "{limits: {/pay: 5}}\nsite:b1: {limits: {a: 1}}", "limits loses /pay"),
    ("banner: x", GERMANY + "{limits: {a: 1}}\nsite:b1: {limits: {}}", "limits loses a"),
]
KEEPING = [
    ("limits: {a: 1}", "site:b1: {limits: {b: 2}}"),
    ("limits: {a: 1}", "site:b1: {limits: {/pay: 5, a: 2}}"),
    ("limits: {a: 1}", "site:b1: {limits: !override {/pay: 5}}"),
    ("limits: {a: 1, b: 2}", "site:b1: {limits: {a: !reset, c: 3}}"),
    ("options: {a: 1, b: {c: 2}}", "site:b1: {options: {a: 1, b: !override {d: 1}}}"),
    ("banner: x", "label:country=fr: {options: {a: 1}}\nsite:b1: {options: {b: 3}}"),
    ("banner: '{\"a\": 1}'", "site:b1: {banner: '{}'}"),
]


@pytest.fixture
async def world(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    made = site_world.World()
    async with made.leader():
        await made.label()
        yield made


async def test_the_error_names_the_lost_entries(world):
    for base, sections, loss in LOSING:
        done = await world.kv_apply(base, sections, schema=SCHEMA)
        line = f"till/{loss} at 1 site (site:b1)"
        assert (done.exit, line in done.stderr, "!override" in done.stderr) == (3, True, True), sections


async def test_a_stored_loss_blocks_no_other_change_but_cannot_grow(world):
    base, sections = "options: {a: 1, b: 2}\nbanner: ", "site:b1: {options: {a: 2}}"
    await world.kv_apply("options: {a: 1}", sections, schema=SCHEMA)
    await world.kv_apply(base + "x", None, schema=SCHEMA)
    done = await world.kv_apply(base + "y", sections + "\nsite:b2: {banner: z}", schema=SCHEMA)
    assert (done.exit, "! till/options loses b at 1 site (site:b1)" in done.out.splitlines()) == (0, True)
    assert (await world.kv_apply(base + "y", "site:b1: {options: {b: 2}}", schema=SCHEMA)).exit == 3


async def test_a_section_that_keeps_or_overrides_the_entries_draws_no_warning(world):
    for base, sections in KEEPING:
        done = await world.kv_apply(base, sections, "--dry-run", schema=SCHEMA)
        assert (done.exit, "warning" in done.stderr, "loses" in done.out) == (0, False, False), sections


async def test_a_new_entry_of_the_base_that_a_stored_section_hides_is_reported(world):
    await world.kv_apply("options: {a: 1}", "site:b1: {options: {a: 2}}", schema=SCHEMA)
    done = await world.kv_apply("options: {a: 1, b: 2}", None, "-o", "json", schema=SCHEMA)
    assert json.loads(done.out)["sites"][0]["losses"] == [
        {"key": "/kv/till/options", "section": "site:b1", "entries": ["b"], "count": 1, "sites": ["b1"]}
    ]
    assert await world.at("b1") == {"options": '{"a":2}'}


async def test_a_plan_warns_if_a_new_label_makes_a_section_drop_entries(world):
    await world.kv_apply("banner: x", "label:country=fr: {options: {a: 1}}\nsite:b1: {options: {b: 3}}", schema=SCHEMA)
    warnings = await world.label(site_world.COUNTRIES | {"b1": "fr"})
    assert [one for one in warnings if "site:b1 will replace till/options as a whole, and drop a;" in one]
