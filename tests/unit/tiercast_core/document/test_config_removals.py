"""What a change removes, what must be reported about it, and whose change it reverts."""

from typing import Any

import pytest

from tests.support import builders
from tiercast import errors
from tiercast.common import limits
from tiercast_core.document import model
from tiercast_core.document.changes import diff, removal_guard, undone


def gone(old: model.Document, change: Any) -> removal_guard.Removals:
    new = builders.modify(change, old)
    return removal_guard.count_removals(old, new, diff.difference(old, new, builders.CATALOGUE), builders.CATALOGUE)


def without(*sites: str) -> Any:
    def change(plain: Any) -> None:
        for site in sites:
            del plain["structure"][site]

    return change


def test_a_site_counts_by_its_servers_and_a_role_by_itself() -> None:
    found = gone(builders.document(), without("north"))
    assert (found.count, str(found), found.most) == (1, "the site north and 1 server", False)
    found = gone(builders.document(), lambda plain: plain["structure"]["north"].update(n1=["icn1"]))
    assert (found.count, str(found)) == (1, "1 role")


def test_a_site_that_is_renamed_and_a_role_that_moves_are_not_gone() -> None:
    def rename(plain: Any) -> None:
        plain["sites"]["nord"] = plain["sites"].pop("north")
        plain["structure"]["nord"] = plain["structure"].pop("north")

    assert gone(builders.document(), rename) == removal_guard.Removals()

    def move(plain: Any) -> None:
        plain["structure"]["north"]["n1"].remove("web1")
        plain["structure"]["central"]["c1"].append("web1")

    assert gone(builders.document(), move).count == 0


def test_removing_most_of_a_large_system_requires_the_number() -> None:
    large = builders.large(sites=3, servers=limits.REMOVALS_UNSAID, roles=1)
    most, less = gone(large, without("s1", "s2")), gone(large, without("s2"))
    assert (most.most, most.count, less.most, less.count) == (True, 200, False, 100)
    removal_guard.check(most, 200)
    with pytest.raises(errors.RefusedError, match="the sites s1, s2 and 200 servers") as refused:
        removal_guard.check(most, -1)
    assert refused.value.hint.endswith("--allow-removals 200")
    with pytest.raises(errors.RefusedError, match=r"100 removals, but --allow-removals permits only 99"):
        removal_guard.check(less, 99)


@pytest.mark.parametrize("default", [removal_guard.UNSAID, removal_guard.NO_SITE])
def test_every_client_must_confirm_the_removal_of_a_site(default: int) -> None:
    site = gone(builders.document(), without("north"))
    removal_guard.check(site, 1)
    with pytest.raises(errors.RefusedError, match="a whole site requires a confirmation") as refused:
        removal_guard.check(site, default)
    assert refused.value.hint.endswith("--allow-removals 1")


def programs(**roles: Any) -> Any:
    """Return a change that makes these roles the only programs."""

    def change(plain: Any) -> None:
        for name, own in roles.items():
            plain["roles"][name] = {"type": "process", "params": {"command": [name], **own.pop("params", {})}, **own}
        plain["structure"]["north"]["n1"] = ["icn1", *roles]

    return change


@pytest.mark.parametrize(
    ("before", "after", "hazard"),
    [
        ("a", "", ""),
        ("ab", "a", ""),
        ("ab", "", "most of the system"),
        ("abcd", "ab", ""),
        ("abcd", "a", "most of the system"),
        ("abcd", "axy", ""),
    ],
)
def test_removing_more_than_half_of_several_programs_needs_a_confirmation(before: str, after: str, hazard: str) -> None:
    old = builders.modify(programs(**{name: {} for name in before}))
    assert gone(old, programs(**{name: {} for name in after})).hazard == hazard


@pytest.mark.parametrize("params", [{"stateful": True}, {"data_directory": "{state}"}])
def test_removing_a_stateful_role_needs_a_confirmation_but_disabling_it_does_not(params: Any) -> None:
    old = builders.modify(programs(db={"params": params}, a={}, b={}))
    assert gone(old, programs(a={}, b={})).hazard == "a stateful role"
    assert not gone(old, lambda plain: plain["roles"]["db"].update(enabled=False)).hazard


def test_roles_that_are_replaced_by_as_many_others_need_no_number() -> None:
    large = builders.large(sites=1, servers=1, roles=300)

    def rename(plain: Any) -> None:
        roles = [name for name in plain["roles"] if name.startswith("r-")]
        for name in roles:
            plain["roles"][f"new-{name}"] = plain["roles"].pop(name)
        placed = plain["structure"]["s0"]["s0-0"]
        placed[:] = [f"new-{name}" if name in roles else name for name in placed]

    found = gone(large, rename)
    assert (found.roles, found.most) == (300, False)


def web(text: str, command: str = "a") -> Any:
    params = {"command": [command], "files": {"web.conf": text}}
    return lambda plain: plain["roles"]["web1"].update(params=params)


TEXT = "".join(f"line {number}\n" for number in range(9))


@pytest.mark.parametrize(
    ("changed", "target", "places"),
    [
        (web(TEXT, "b"), web(TEXT), ("roles.web1.params.command",)),
        (
            web(TEXT.replace("8", "eight")),
            web(TEXT.replace("1", "one")),
            ("roles.web1.params.files.web.conf",),
        ),
        (web(TEXT.replace("8", "eight")), web(TEXT.replace("8", "eight").replace("1", "one")), ()),
        (web(TEXT.replace("8", "eight")), web(TEXT.replace("8", "acht")), ()),
        (
            lambda plain: plain["servers"]["n1"].update(labels={"a": "b"}),
            web(TEXT, "c"),
            ("servers.n1.labels",),
        ),
    ],
)
def test_a_text_from_an_older_base_takes_back_what_came_since(
    changed: Any, target: Any, places: tuple[str, ...]
) -> None:
    base = builders.modify(web(TEXT))
    active, new = builders.modify(changed, base), builders.modify(target, base)
    bodies = [model.canonical(one) for one in (base, active, active, new)]
    assert tuple(map(undone.format_path, undone.find_undone_paths(*bodies).undone)) == places


def test_what_was_overwritten_since_is_not_taken_back() -> None:
    first, second, third = (model.canonical(builders.modify(web(text))) for text in ("a", "b", "c"))
    place = ("roles", "web1", "params", "files", "web.conf")
    assert undone.find_undone_paths(first, second, third, first) == undone.UndonePaths((), ())
    assert undone.find_undone_paths(second, third, third, first) == undone.UndonePaths((), (place,))
    assert undone.find_undone_paths(second, third, third, second) == undone.UndonePaths((place,), ())
    assert undone.paths_reset_to_older(first, third, first, [place, ("servers", "n9")]) == {
        place,
        ("servers", "n9"),
    }
    assert undone.paths_reset_to_older(second, third, first, [place]) == frozenset()
