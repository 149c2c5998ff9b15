"""Hints recommend only what works, and counts describe what the user has written."""

import pathlib

import msgspec
import pytest

from tests.support import fake_mic_holds, hints, terminal
from tiercast.api import stages
from tiercast_cli.console.output import stages as stages_text
from tiercast_core import names


@pytest.mark.parametrize(
    ("hint", "foreign"),
    [
        ("add --prefix", []),
        ("add --urgent", ["--urgent"]),
        ("run `tiercast apply FILE --urgent`", []),
        ("run `tiercast rollout abort --urgent`", ["--urgent"]),
        ("run `systemctl enable --now tiercast`", []),
    ],
)
def test_an_option_must_belong_to_the_running_or_to_a_quoted_command(hint: str, foreign: list[str]) -> None:
    assert hints.foreign_options(("kv", "get", "a"), f"error: no\n  hint: {hint}\n") == foreign


@pytest.mark.parametrize(
    ("changes", "undo"),
    [
        ({"outcome": "failed"}, "`tiercast rollout abort`"),
        ({"outcome": "failed", "migration": stages.Steps("m1", 3, 3, False)}, "`tiercast rollback --to 4`"),
        ({"outcome": "failed", "base": names.Version(1, 0)}, ""),
        ({"migration": stages.Steps("m1", 1, 3, True)}, ""),
    ],
)
def test_rollout_show_recommends_an_abort_only_if_there_is_something_to_abort(
    changes: dict[str, object], undo: str
) -> None:
    fields = {"state": "stopped", "hint": "", "base": names.Version(1, 4)} | changes
    hint = stages_text.next_steps_hint(msgspec.structs.replace(fake_mic_holds.STAGED, **fields))
    assert hint.partition(", or undo the change with ")[2] == undo


def test_validate_does_not_count_the_head_office_that_it_assumes(tmp_path: pathlib.Path) -> None:
    file = tmp_path / "system.yaml"
    file.write_text("schema: tiercast/2\nsites:\n  north: {servers: {n1: {address: 10.2.0.11}}}\n")
    done = terminal.Terminal(tmp_path).run("validate", str(file))
    assert done.out.splitlines()[-1].startswith("valid: 1 site, 1 server, 1 role")
