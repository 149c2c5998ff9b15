"""`tiercast edit`: what the editor is given, what becomes of its text, and on which revision it is applied."""

import pathlib
import re
import shutil
import stat
import sys

import msgspec
import pytest

from tests.support import fake_mic, terminal
from tiercast.api import base

Verb = base.Verb
TEXT = "schema: tiercast/1  # ours\nstructure:\n  north:\n    n1: [web9]\n"


@pytest.fixture
def cli(tmp_path: pathlib.Path) -> terminal.Terminal:
    made = terminal.Terminal(tmp_path)
    made.environment["TMPDIR"] = str(tmp_path)
    made.system.answers[Verb.SHOW] = base.Shown(
        fake_mic.REVISION, (base.File("two-sites.yaml", TEXT), base.File("sites/north.yaml", "a: 1\n"))
    )
    made.system.answers[Verb.PLAN] = msgspec.structs.replace(fake_mic.PLANNED, base=fake_mic.ACTIVE)
    return made


def editor(cli: terminal.Terminal, tmp_path: pathlib.Path, *edits: str) -> pathlib.Path:
    """One statement for each time that it opens; `text` is the first file's. What it saw stands in the
    folder returned.
    """
    seen = tmp_path / "seen"
    seen.mkdir()
    script = tmp_path / "editor.py"
    script.write_text(
        "import pathlib, sys, os\n"
        f"seen = pathlib.Path({str(seen)!r})\n"
        "count = len(list(seen.iterdir()))\n"
        "path = pathlib.Path(sys.argv[1]); text = path.read_text()\n"
        "(seen / str(count)).write_text(str(path.parent) + '\\n' + text)\n"
        f"exec({list(edits)!r}[min(count, {len(edits) - 1})])\n"
        "path.write_text(text)\n"
    )
    cli.environment["VISUAL"] = f"{sys.executable} '{script}'"
    return seen


def test_a_text_is_applied_on_the_revision_that_was_fetched(cli: terminal.Terminal, tmp_path: pathlib.Path) -> None:
    seen = editor(cli, tmp_path, "text = text.replace('web9', 'web1')")
    done = cli.run("edit", "--yes", "-m", "why")
    assert done.exit == 0, done
    sent = cli.system.request(Verb.APPLY)
    assert [(one.name, one.text) for one in sent.source.files] == [
        ("two-sites.yaml", TEXT.replace("web9", "web1")),
        ("sites/north.yaml", "a: 1\n"),
    ]
    assert (sent.if_revision, sent.if_generation, sent.if_base_digest) == (42, 1, fake_mic.DIGEST)
    assert not pathlib.Path((seen / "0").read_text().split("\n")[0]).exists()


def test_findings_stand_above_their_line_and_are_gone_from_what_is_applied(
    cli: terminal.Terminal, tmp_path: pathlib.Path
) -> None:
    problem = base.Problem("invalid", "the document is invalid", "", (fake_mic.FINDING,))
    cli.system.answers[Verb.PLAN] = [problem, cli.system.answers[Verb.PLAN]]
    seen = editor(cli, tmp_path, "text += '# a\\n'", "text = text.replace('web9', 'web1')")
    assert cli.run("edit", "--yes").exit == 0
    again = (seen / "1").read_text().split("\n")[1:]
    assert again[3].startswith("# tiercast edit: error S05: role 'web9' does not exist; did you mean")
    assert again[4] == "    n1: [web9]"
    sent = cli.system.request(Verb.APPLY).source.files[0].text
    assert sent == TEXT.replace("web9", "web1") + "# a\n"


@pytest.mark.parametrize(
    ("edit", "plan", "exit_code", "expected_text"),
    [
        ("pass", None, 0, "nothing was changed"),
        ("text += '#'", base.Problem("invalid", "no", "", (fake_mic.FINDING,)), 3, "invalid: 1 error"),
        ("text += '#'", fake_mic.PLANNED, 4, "the active revision changed from r42 to r41"),
        ("sys.exit(3)", None, 64, "exited with code 3"),
        ("path.write_text(text + '#'); sys.exit(3)", None, 64, "exited with code 3"),
    ],
)
def test_what_is_not_applied_is_never_lost(
    cli: terminal.Terminal,
    tmp_path: pathlib.Path,
    edit: str,
    plan: object,
    exit_code: int,
    expected_text: str,
) -> None:
    if plan is not None:
        cli.system.answers[Verb.PLAN] = plan
    editor(cli, tmp_path, edit, "pass")
    done = cli.run("edit", "--yes")
    assert (done.exit, expected_text in done.stderr) == (exit_code, True), done
    assert Verb.APPLY not in [verb for verb, _ in cli.system.requests]
    kept = re.search(r"your text is saved in (\S+)", done.stderr)
    assert (kept is not None) == ("'#'" in edit)
    if kept is not None:
        folder = pathlib.Path(kept[1])
        assert (folder / "two-sites.yaml").read_text().endswith("#")
        assert stat.S_IMODE(folder.stat().st_mode) == 0o700


def test_without_a_terminal_an_editor_that_keeps_failing_is_not_opened_for_ever(cli, tmp_path):
    cli.system.answers[Verb.PLAN] = base.Problem("invalid", "no", "", (fake_mic.FINDING,))
    seen = editor(cli, tmp_path, "text += '#' * (count < 12)")
    done = cli.run("edit", "--yes")
    assert (done.exit, len(list(seen.iterdir()))) == (3, 10)
    assert "your text is saved in" in done.stderr


def test_names_that_lead_out_of_the_folder_get_others(cli: terminal.Terminal, tmp_path: pathlib.Path) -> None:
    cli.system.answers[Verb.SHOW] = base.Shown(
        fake_mic.REVISION, (base.File("/etc/a.yaml", "a"), base.File("../a.yaml", "b"))
    )
    editor(cli, tmp_path, "text = 'c'")
    assert cli.run("edit", "--yes").exit == 0
    sent = cli.system.request(Verb.APPLY).source.files
    assert [(one.name, one.text) for one in sent] == [("/etc/a.yaml", "c"), ("../a.yaml", "b")]


def test_without_an_editor_it_says_how_to_name_one(cli: terminal.Terminal) -> None:
    cli.environment["EDITOR"] = "/nowhere/editor"
    done = cli.run("edit", "--yes")
    assert done.exit == 64
    assert "VISUAL=nano tiercast edit" in done.stderr


def test_ctrl_c_in_the_editor_does_not_end_the_command(cli, tmp_path):
    editor(cli, tmp_path, "os.kill(os.getppid(), 2); text = text.replace('web9', 'web1')")
    assert cli.run("edit", "--yes").exit == 0
    assert "web1" in cli.system.request(Verb.APPLY).source.files[0].text


def test_a_saved_text_that_cannot_be_decoded_is_kept(cli, tmp_path):
    editor(cli, tmp_path, "path.write_bytes(b'caf\\xe9: 1'); sys.exit()")
    done = cli.run("edit", "--yes")
    folder = pathlib.Path(re.search(r"is saved in (\S+)", done.stderr)[1])
    assert (done.exit, (folder / "two-sites.yaml").read_bytes()) == (64, b"caf\xe9: 1")
    shutil.rmtree(folder)


def test_an_edit_takes_rollout_options(cli, tmp_path):
    editor(cli, tmp_path, "text = text.replace('web9', 'web1')")
    assert cli.run("edit", "--yes", "--stages", "1,rest").exit == 0
    assert [cli.system.request(verb).stages for verb in (Verb.PLAN, Verb.APPLY)] == [("1", "rest")] * 2
