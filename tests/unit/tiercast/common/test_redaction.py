"""No message, log line or answer shows the text of an exception that may hold a secret; type and location are always
reported.
"""

import http.client
import io
import logging
import pathlib
import subprocess
import sys
from collections.abc import Callable
from typing import Any

import msgspec
import pytest
import yaml

from tests.support import terminal
from tiercast import errors
from tiercast.api import base
from tiercast.common import redaction
from tiercast_core.host import logs

SECRET = "geheim-tca_1"


def header() -> None:
    http.client.HTTPConnection("127.0.0.1").putheader("Authorization", f"Bearer {SECRET}\n")


def raised(act: Callable[[], Any]) -> Exception:
    try:
        act()
    except Exception as wrong:  # noqa: BLE001 whatever it is
        return wrong
    raise AssertionError("nothing was raised")


QUOTING: dict[str, Callable[[], Any]] = {
    "a number": lambda: int(SECRET),
    "a key": lambda: dict[str, str]()[SECRET],
    "bytes": lambda: f"{SECRET}\xff".encode("latin-1").decode(),
    "text": f"{SECRET}\udcff".encode,
    "an alias of YAML": lambda: yaml.safe_load(f"a: *{SECRET}"),
    "a tag of YAML": lambda: yaml.safe_load(f"a: !{SECRET} x"),
    "a line of YAML": lambda: yaml.safe_load(f"a: '{SECRET}"),
    "JSON": lambda: msgspec.json.decode(f'{{"a": {SECRET}}}'),
    "a shape": lambda: msgspec.convert({"a": SECRET}, dict[str, int]),
}


@pytest.mark.parametrize("what", QUOTING)
def test_an_exception_is_described_without_the_input_that_it_quotes(what: str) -> None:
    def act() -> None:
        try:
            QUOTING[what]()
        except Exception as wrong:
            raise ExceptionGroup(f"with {SECRET}", [wrong, RuntimeError(SECRET)]) from wrong

    for wrong in (raised(QUOTING[what]), raised(act)):
        for shown in (
            redaction.reason(wrong),
            redaction.summary(wrong),
            redaction.format_safe_traceback(wrong),
        ):
            assert SECRET not in shown
            assert shown
    assert __name__.rpartition(".")[2] in redaction.format_safe_traceback(wrong)


def test_a_message_without_input_is_kept() -> None:
    assert redaction.reason(raised(pathlib.Path("/none").read_bytes)) == "no such file or directory"
    assert redaction.reason(errors.UsageError("name a file")) == "name a file"
    assert redaction.reason(raised(QUOTING["a shape"])) == "Expected `int`, got `str` - at `$[...]`"
    assert redaction.reason(raised(QUOTING["bytes"])) == "not UTF-8 (byte 12)"
    assert redaction.reason(raised(QUOTING["an alias of YAML"])) == "line 1, column 4: found undefined alias"
    assert redaction.summary(raised(lambda: 1 / 0)).startswith("ZeroDivisionError: division by zero (at ")


def test_a_crash_of_a_command_names_type_and_place_alone(tmp_path: pathlib.Path) -> None:
    cli = terminal.Terminal(tmp_path)
    cli.system.answers[base.Verb.STATUS] = ValueError(f"Invalid header value b'Bearer {SECRET}'")
    done = cli.run("status")
    assert (done.exit, done.out) == (1, "")
    assert done.stderr.startswith("error: an unexpected error occurred: ValueError (at tiercast_cli.console.")
    assert "set TIERCAST_TRACE=1" in done.stderr
    cli.environment["TIERCAST_TRACE"] = "1"
    traced = cli.run("status")
    assert (traced.exit, "Traceback" in traced.stderr, "status/status.py" in traced.stderr) == (
        1,
        True,
        True,
    )
    assert SECRET not in done.stderr + traced.stderr


@pytest.mark.parametrize("token", [f"{SECRET}\nx", f"{SECRET} x", f"\ufeff{SECRET}é", f"{SECRET}\0"])
def test_a_token_that_is_none_is_not_sent_and_not_shown(token: str) -> None:
    from tiercast.connection import contexts, https  # noqa: PLC0415 as the command line has it

    with pytest.raises(
        errors.UsageError,
        match=r"the token cannot be used: it has an invalid character at position \d+ of \d+",
    ) as raised:
        https.HttpsClient(contexts.Context("https://127.0.0.1:1", "PEM", token))
    assert SECRET not in raised.value.message + raised.value.hint


def test_a_word_that_is_not_utf_8_is_wrong_usage(tmp_path: pathlib.Path) -> None:
    done = terminal.Terminal(tmp_path).run("kv", "get", "k\udce9y")
    assert (done.exit, done.stderr.partition("\n")[0]) == (
        64,
        "error: an argument of this command is not valid UTF-8",
    )


@pytest.mark.parametrize("form", ["json", "text"])
def test_a_log_shows_the_traceback_of_an_exception_without_its_text(form: str, monkeypatch: pytest.MonkeyPatch) -> None:
    lines = io.StringIO()
    monkeypatch.setattr(sys, "excepthook", sys.excepthook)
    logs.configure(lines, form=form)

    try:
        int(SECRET)
    except ValueError:
        logs.Log("x").crashed("broke")
        logging.getLogger("asyncio").exception(
            "Task exception was never retrieved\nfuture: %s", f"<Task exception=ValueError({SECRET!r})>"
        )
    text = lines.getvalue()
    assert SECRET not in text
    assert text.count("Traceback") == 2
    assert "Task exception was never retrieved" in text


def test_a_fatal_exception_is_reported_without_its_text() -> None:
    code = f"from tiercast_core.host import logs; logs.configure(); int({SECRET!r}.strip())"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=False)
    assert done.returncode == 1
    assert done.stderr.splitlines()[-1] == "ValueError"
    assert "Traceback" in done.stderr


TOKEN, LINE = f"tca_{'0' * 11}2_{'a' * 64}", f"tc1.{'b' * 64}.{'0' * 12}.{'c' * 64}"


def test_whoever_names_a_whole_token_to_revoke_it_sends_its_id_alone(tmp_path: pathlib.Path) -> None:
    cli = terminal.Terminal(tmp_path)
    assert cli.run("admin", "token", "revoke", TOKEN).exit == 0
    assert cli.run("token", "revoke", LINE).exit == 0
    paths = [ask.path for ask in cli.system.asks]
    assert [path.rpartition("tokens/")[2] for path in paths] == ["000000000002", "000000000000/revoke"]


def test_no_log_line_holds_a_token_or_a_join_line(monkeypatch: pytest.MonkeyPatch) -> None:
    lines = io.StringIO()
    monkeypatch.setattr(sys, "excepthook", sys.excepthook)
    logs.configure(lines, form="json")
    logs.Log("x").info("request answered", path=f"/api/admin/v1/people/tokens/{TOKEN}", said=LINE)
    assert "a" * 64 not in lines.getvalue()
    assert "c" * 64 not in lines.getvalue()
    assert "tca_000000000002_[hidden]" in lines.getvalue()


def test_the_value_of_a_secret_in_a_line_of_a_document_is_masked_and_nothing_moves() -> None:
    line = '{A: "b", DB_PASSWORD: "hunter 2", api_key: x, PASSWORD_FILE: /etc/p, TOKENS: 5}'
    masked = redaction.mask_line(line)
    assert masked == '{A: "b", DB_PASSWORD: **********, api_key: *, PASSWORD_FILE: /etc/p, TOKENS: 5}'
    assert redaction.mask_line('"SECRET": "it') == '"SECRET": ***'


@pytest.mark.parametrize("value", ["*correct horse battery", "@Hun,ter2#pw}99", "Hunter2: pw99", "!!int Hunter2pw"])
def test_an_unquoted_password_is_masked_to_the_end_of_its_line(value):
    assert redaction.mask_line(f"  - db_password: {value}") == f"  - db_password: {'*' * len(value)}"
