import pytest
from hypothesis import given
from hypothesis import strategies as st

from coordinator.auth import accounts, scopes
from tiercast import errors

AREAS = st.sampled_from(["cfg", "kv", "join", "people", "audit"])
PREFIXES = st.text(st.characters(codec="utf-8", categories=("L", "N", "P")), max_size=20).map(lambda text: f"/{text}")
PLAIN = st.builds(scopes.Scope, AREAS, st.just(""), st.booleans())
RANKED = st.builds(scopes.Scope, st.just("people"), st.sampled_from(("", *scopes.RANKED["people"])))
KEYED = st.builds(scopes.Scope, st.just("kv"), PREFIXES, st.booleans())


@given(PLAIN | KEYED | RANKED)
def test_a_scope_reads_as_it_was_written(scope: scopes.Scope) -> None:
    assert scopes.parse(str(scope)) == scope


@pytest.mark.parametrize("rest", ["app/:rw", "app/:r", "app:r", "app/", "a:b/:rw"])
def test_a_relative_key_prefix_means_the_same_as_in_a_command(rest: str) -> None:
    assert scopes.parse(f"kv:{rest}") == scopes.parse(f"kv:/kv/{rest}")


@pytest.mark.parametrize(
    "text",
    [
        "",
        ":",
        "CFG",
        "cfg:/x:r",
        "cfg:x",
        "kv:ro",
        "kv:/kv/app/:ro",
        "kv:/kv/app/:R",
        "secrets:db/:ro",
        "secrets:ro",
        "kv:app/:read",
        "kv:" + "a" * 1021 + ":r",
        "kv:/a\n",
        "c f g",
        "kv:/" + "a" * 2000,
        "\u0441fg",
        "people:root",
        "people:operator:r",
        "cfg:operator",
    ],
)
def test_what_is_no_scope_is_refused(text: str) -> None:
    with pytest.raises(errors.UsageError):
        scopes.parse(text)


@given(st.lists(PLAIN | KEYED, min_size=1).map(tuple), AREAS, st.booleans(), st.binary(max_size=8))
def test_a_scope_only_takes_away(held: tuple[scopes.Scope, ...], area: str, writes: bool, key: bytes) -> None:
    assert scopes.can_access((), area, writes=writes)
    assert scopes.can_access_key((), area, key, writes=writes)
    named = [one for one in held if one.area == area]
    assert scopes.can_access(held, area, writes=writes) <= bool(named)
    assert scopes.can_access_key(held, area, key, writes=writes) <= scopes.can_access(held, area, writes=writes)
    assert scopes.can_access(held, area, writes=True) <= scopes.can_access(held, area, writes=False)


def test_a_prefix_is_of_keys_and_reading_is_not_writing() -> None:
    held = (scopes.parse("kv:/app/:rw"), scopes.parse("kv:/shared/:r"))
    assert scopes.can_access_key(held, "kv", b"/app/a", writes=True)
    assert not scopes.can_access_key(held, "kv", b"/application", writes=False)
    assert scopes.can_access_key(held, "kv", b"/shared/a", writes=False)
    assert not scopes.can_access_key(held, "kv", b"/shared/a", writes=True)


@given(st.lists(RANKED, min_size=1).map(tuple), st.lists(RANKED | PLAIN, min_size=1).map(tuple))
def test_a_scope_within_another_keeps_nobody_of_a_higher_rank(
    new: tuple[scopes.Scope, ...], own: tuple[scopes.Scope, ...]
) -> None:
    if scopes.is_subset(new, own):
        assert (
            scopes.highest_rank(new, "people")
            <= scopes.highest_rank(own, "people")
            <= scopes.highest_rank((), "people")
        )


def test_a_scope_names_the_highest_rank_that_it_keeps_by_the_words_of_the_ranks() -> None:
    assert scopes.RANKED["people"] == tuple(one.label for one in accounts.Rank)
    assert [scopes.highest_rank((scopes.parse(f"people:{one.label}"),), "people") for one in accounts.Rank] == list(
        accounts.Rank
    )
    assert scopes.highest_rank((scopes.parse("people:r"),), "people") == 0
    assert scopes.highest_rank((scopes.parse("cfg"),), "people") == 0
