"""What the commands about maintenance, freezes and rollouts in stages print, word for word.

After a change that is meant: `TIERCAST_REWRITE_GOLDEN=1 pytest tests/unit/tiercast_cli/test_cli_golden_changes.py`,
then read the difference.
"""

import os
import pathlib
import time
from collections.abc import Callable

import msgspec
import pytest

from tests.support import fake_mic, fake_mic_holds, terminal
from tests.unit.tiercast_cli import valid_document
from tiercast import errors
from tiercast.api import base
from tiercast.api import holds as api_holds
from tiercast_cli.releases import until
from tiercast_core import names
from tiercast_core.document.changes import removal_guard

GOLDEN = pathlib.Path(__file__).parent / "golden_changes"
REWRITE = bool(os.environ.get("TIERCAST_REWRITE_GOLDEN"))
Verb = base.Verb


def nothing(_terminal: terminal.Terminal) -> None:
    pass


STOPPED, DONE = fake_mic_holds.STOPPED, fake_mic_holds.DONE
PAUSED = fake_mic_holds.GOOD[Verb.STEER]


def answer(verb: base.Verb, value: object) -> Callable[[terminal.Terminal], None]:
    def prepare(cli: terminal.Terminal) -> None:
        cli.system.answers[verb] = value

    return prepare


def staged(last: object) -> Callable[[terminal.Terminal], None]:
    """A system that takes it in stages, and says once how far it is."""

    def prepare(cli: terminal.Terminal) -> None:
        taken = fake_mic.GOOD[Verb.APPLY]
        before = msgspec.structs.replace(STOPPED, version=names.Version(1, 42))  # what a web role without MIC remembers
        cli.system.answers |= {
            Verb.APPLY: msgspec.structs.replace(taken, version=DONE.version, rollout="", staged=True),
            Verb.STAGES: [before, fake_mic_holds.STAGED, last],
        }

    return prepare


def tried(cli: terminal.Terminal) -> None:
    cli.system.answers[Verb.STATUS] = msgspec.structs.replace(fake_mic.STATUS, trial=fake_mic_holds.UNCONFIRMED)


def none_held(cli: terminal.Terminal) -> None:
    cli.system.answers[Verb.HOLDS] = api_holds.Holds(())


def held(cli: terminal.Terminal) -> None:
    cli.system.answers[Verb.STATUS] = msgspec.structs.replace(fake_mic.STATUS, holds=fake_mic_holds.HELD.holds)


CASES: dict[str, tuple[list[str], str, Callable[[terminal.Terminal], None]]] = {
    "maintenance": (["maintenance", "n7", "--until", "2h", "-m", "new disk"], "", nothing),
    "maintenance-end": (["maintenance", "n7", "--end"], "", nothing),
    "maintenance-list": (["maintenance"], "", nothing),
    "maintenance-list-json": (["maintenance", "-o", "json"], "", nothing),
    "maintenance-none": (["maintenance"], "", none_held),
    "maintenance-without-end": (["maintenance", "n7"], "", nothing),
    "maintenance-without-name": (["maintenance", "--until", "2h"], "", nothing),
    "maintenance-no-time": (["maintenance", "n7", "--until", "soon"], "", nothing),
    "freeze": (["freeze", "--site", "north", "--until", "3h", "-m", "stocktaking"], "", nothing),
    "freeze-without-reason": (["freeze", "--until", "3h"], "", nothing),
    "freeze-without-end": (["freeze", "-m", "why"], "", nothing),
    "freeze-list": (["freeze"], "", nothing),
    "thaw": (["thaw", "--site", "north"], "", nothing),
    "apply-stages": (["apply", "system.yaml", "--stages", "1,50%,rest", "--yes"], "", staged(DONE)),
    "apply-stages-stopped": (["apply", "system.yaml", "--stages", "1,rest", "--yes"], "", staged(STOPPED)),
    "apply-stages-paused": (["apply", "system.yaml", "--stages", "1", "--yes"], "", staged(PAUSED)),
    "apply-stages-late": (
        ["apply", "system.yaml", "--stages", "1,rest", "--yes", "--timeout", "0s"],
        "",
        staged(fake_mic_holds.STAGED),
    ),
    "apply-stages-no-wait": (
        ["apply", "system.yaml", "--stages", "1,rest", "--yes", "--wait", "none"],
        "",
        staged(fake_mic_holds.STAGED),
    ),
    "apply-confirm": (["apply", "system.yaml", "--confirm", "5m", "--yes"], "", nothing),
    "apply-confirm-stages": (
        ["apply", "system.yaml", "--confirm", "5m", "--stages", "1", "--yes"],
        "",
        nothing,
    ),
    "confirm": (["confirm"], "", nothing),
    "confirm-late": (
        ["confirm"],
        "",
        answer(
            Verb.CONFIRM,
            base.Problem(
                "conflict",
                "too late: revision 43 was taken back without a confirmation, and servers run revision 42 again",
                "apply it again: tiercast apply 43",
            ),
        ),
    ),
    "status-trial": (["status"], "", tried),
    "apply-keep-alone": (["apply", "system.yaml", "--keep", "2", "--yes"], "", nothing),
    "rollout": (["rollout"], "", nothing),
    "rollout-json": (["rollout", "show", "-o", "json"], "", nothing),
    "rollout-alone-json": (["rollout", "-o", "json"], "", nothing),
    "apply-confirm-zero": (["apply", "system.yaml", "--confirm", "0", "--yes"], "", nothing),
    "freeze-quoted": (["freeze", "-m", "it's $HOME"], "", nothing),
    "rollout-stopped": (["rollout", "show"], "", answer(Verb.STAGES, STOPPED)),
    "rollout-pause": (["rollout", "pause"], "", nothing),
    "rollout-help": (["rollout", "--help"], "", nothing),
    "rollout-none": (
        ["rollout"],
        "",
        answer(Verb.STAGES, base.Problem("not_found", "no rollout in stages is under way", "tiercast apply")),
    ),
    "status-held": (["status"], "", held),
}


@pytest.fixture
def cli(tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch) -> terminal.Terminal:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("COLUMNS", "100")
    pathlib.Path("system.yaml").write_text(valid_document.VALID)
    return terminal.Terminal(tmp_path)


@pytest.mark.parametrize("name", CASES)
def test_a_command_prints_what_it_always_printed(name: str, cli: terminal.Terminal) -> None:
    words, typed, prepare = CASES[name]
    prepare(cli)
    done = cli.run(*words, typed=typed)
    shown = f"$ tiercast {' '.join(words)}\n{done.out}--- talk\n{done.stderr}--- exit {done.exit}\n"
    golden = GOLDEN / f"{name}.txt"
    if REWRITE:
        golden.parent.mkdir(exist_ok=True)
        golden.write_bytes(shown.encode())
    assert shown == golden.read_bytes().decode()


def test_apply_does_not_describe_an_aborted_rollout_as_unfinished(cli: terminal.Terminal) -> None:
    staged(msgspec.structs.replace(STOPPED, state="aborted"))(cli)
    done = cli.run("apply", "system.yaml", "--stages", "1,rest", "--yes")
    assert (done.out, done.exit) == ("the rollout of revision 43 was aborted\n", 5)


def test_no_golden_file_is_left_over() -> None:
    assert {path.stem for path in GOLDEN.glob("*.txt")} == set(CASES)


@pytest.mark.parametrize(
    ("words", "sent"),
    [
        ([], (("1", "rest"), True)),
        (["--now"], ((), False)),
        (["--stages", "2,rest"], (("2", "rest"), False)),
        (["--confirm", "5m"], (("1", "rest"), True)),
    ],
)
def test_stages_can_be_a_habit(
    words: list[str], sent: object, cli: terminal.Terminal, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("TIERCAST_STAGES", "1, rest")
    assert cli.run("apply", "system.yaml", "--yes", *words).exit == 0
    request = cli.system.request(Verb.APPLY)
    assert (request.stages, request.stages_default) == sent


def test_a_duration_counts_by_the_clock_of_the_system(cli: terminal.Terminal) -> None:
    assert cli.run("maintenance", "n7", "n8", "--until", "1h30m").exit == 0
    request = cli.system.request(Verb.MAINTAIN)
    assert (request.names, request.seconds, request.until) == (("n7", "n8"), 5400.0, 0.0)


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        ("18:00", 6 * 3600),
        ("11:59", 23 * 3600 + 59 * 60),
        ("24:00", 12 * 3600),
        ("2026-12-19T12:00Z", 86400),
        ("2026-12-20", 36 * 3600),
    ],
)
def test_a_moment_is_written_as_people_do(text: str, seconds: float, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TZ", "UTC")
    noon = 1_797_595_200.0  # 2026-12-18 12:00 UTC
    assert until.to_request_fields(text, noon) == {"until": noon + seconds}


def test_a_time_of_day_is_what_the_clock_shows_after_summer_time(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
    time.tzset()
    try:
        evening = 1_792_864_800.0  # 2026-10-24 20:00 CEST; the night has 25 hours
        assert until.to_request_fields("08:00", evening) == {"until": evening + 13 * 3600}
    finally:
        monkeypatch.undo()
        time.tzset()


def test_a_site_goes_only_with_a_number_also_with_yes(cli: terminal.Terminal) -> None:
    assert cli.run("apply", "system.yaml", "--yes").exit == 0
    assert cli.system.request(Verb.APPLY).allow_removals == removal_guard.NO_SITE
    assert cli.run("rollback", "--yes", "--allow-removals", "3").exit == 0
    assert cli.system.request(Verb.ROLLBACK).allow_removals == 3


@pytest.mark.parametrize("text", ["", "25:00", "soon", "99999999-01-01", "2026-13-01", "0s", "18.30", "2026", "90"])
def test_what_is_no_moment_is_refused(text: str) -> None:
    with pytest.raises(errors.UsageError):
        until.to_request_fields(text, 0.0)
