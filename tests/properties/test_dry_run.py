"""A dry run and the real request give the same verdict, and the dry run changes nothing."""

import anyio
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from coordinator.releases.revisions import returning
from tests.support import branches, mic_world
from tiercast.api import base, holds

Verb = base.Verb


def move_role(plain):
    plain["structure"]["a"]["a1"].append(plain["structure"]["a"]["a2"].pop())


def close_branch(plain):
    for section, gone in (
        ("sites", "b"),
        ("structure", "b"),
        ("servers", "b1 b2"),
        ("roles", "icb shopb1 shopb2"),
    ):
        for name in gone.split():
            del plain[section][name]


DOCUMENTS = (
    branches.document(),
    branches.document("v2"),
    branches.document("v3", rollout={"stages": [1, "rest"], "window": "22:00-05:00"}),
    branches.document(hosts={"a2": 99}),
    branches.document("v2", hosts={"a2": 99}),
    branches.document(change=move_role),
    branches.document(change=close_branch),
)
OPTIONS = st.fixed_dictionaries(
    {},
    optional={
        "stages": st.sampled_from([("1", "rest"), ("site:b",), ("site:x", "rest"), ("label:ring=pilot", "rest")]),
        "confirm_s": st.sampled_from([60.0, 60.0, 1.0]),
        "auto_revert": st.just(value=True),
        "replace": st.just(value=True),
        "by": st.just("site"),
        "steps": st.sampled_from([-1, 1]),
        "if_revision": st.integers(2, 4),
        "allow_removals": st.integers(-2, 3),
    },
)
REQUESTS = st.tuples(
    st.sampled_from([Verb.APPLY] * 4 + [Verb.PREPARE, Verb.ROLLBACK]), st.sampled_from(DOCUMENTS), OPTIONS
)


def request(verb, document, options, *, dry_run):
    if verb is Verb.ROLLBACK:
        known = {name: value for name, value in options.items() if name in base.Rollback.__struct_fields__}
        return base.Rollback(dry_run=dry_run, **known)
    return base.Apply(source=base.Source(files=(mic_world.file(document),)), dry_run=dry_run, **options)


@settings(max_examples=20, deadline=None)
@given(st.lists(REQUESTS, min_size=2, max_size=5), st.booleans(), st.sampled_from([None, None, "a", ""]))
def test_a_dry_run_gives_the_verdict_of_the_real_request(requests, is_offline, frozen_site):
    async def play():
        chain = await branches.Chain().open()
        chain.agents["b1"].line_is_up = chain.agents["b2"].line_is_up = not is_offline
        if frozen_site is not None:
            await chain.ask(Verb.FREEZE, holds.Freeze(site=frozen_site, seconds=12.0, message="stocktaking"))
        for verb, document, options in requests:
            await chain.run(4)
            before = chain.ctx.state.content, chain.ctx.state.latest_rollout, chain.ctx.state.records
            dry_code, dry = await chain.ask(verb, request(verb, document, options, dry_run=True))
            assert (
                chain.ctx.state.content,
                chain.ctx.state.latest_rollout,
                chain.ctx.state.records,
            ) == before
            code, real = await chain.ask(verb, request(verb, document, options, dry_run=False))
            assert code != "internal"
            assert dry_code == code
            for field in ("detail", "unchanged", "plan_text", "warnings"):
                assert dry.get(field) == real.get(field)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(returning, "PATIENCE_S", 0.0)
        anyio.run(play)
