"""The guide to a replicated service, with Node.js."""

import contextlib
import os
import pathlib
import re
import shutil
import signal
import subprocess
import sys

import pytest

from tests.support import manual
from tiercast import testing

pytestmark = [
    pytest.mark.integration,
    pytest.mark.system,
    pytest.mark.skipif(not (shutil.which("node") and shutil.which("curl")), reason="needs node and curl"),
]
PAGE = (manual.DOCS / "how-to" / "replicated-service.md").read_text(encoding="utf-8")
BLOCKS = re.findall(r"(.*?)^```(\w+)\n(.*?)^```", PAGE.replace("localhost", "127.67.0.1"), re.MULTILINE | re.DOTALL)
VARYING = re.compile(r"(?<=revision )\d+|(?<=^stage 1 of 1: ).*", re.MULTILINE)


def run(stack, script):
    """Return a script's exit code and output. What it starts in the background runs until `stack` is closed."""
    path = f"{pathlib.Path(sys.executable).parent}:{os.environ['PATH']}"
    with pathlib.Path("output").open("w+") as output:
        shell = subprocess.Popen(
            ["sh", "-ec", script], env=os.environ | {"PATH": path}, stdout=output, stderr=output, start_new_session=True
        )
        if " &\n" in script:
            stack.callback(os.killpg, shell.pid, signal.SIGTERM)
        code, text = shell.wait(), pathlib.Path("output").read_text()
    pathlib.Path("output").unlink()
    return code, text


@pytest.mark.timeout(600)
def test_the_replicas_of_the_guide_take_a_change_and_survive_a_wrong_value(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    values = pathlib.Path("shop.yaml")
    with testing.server(), contextlib.ExitStack() as stack:
        for text, kind, block in BLOCKS:
            for old, new in re.findall(r"Replace `(\w+)` with `(\w+)`", text):
                values.write_text(values.read_text().replace(old, new))
            if kind not in {"sh", "console"}:
                pathlib.Path(re.findall(r"as `(shop\.[\w.]+)`", text)[0]).write_text(block)
                continue
            steps = [(block, "")] if kind == "sh" else re.findall(r"^\$ (.*)\n((?:[^$].*\n)*)", block, re.MULTILINE)
            for command, shown in steps:
                code, output = run(stack, command)
                assert code == (5 if "rejected" in shown else 0), output
                assert set(VARYING.sub("", shown).splitlines()) <= set(VARYING.sub("", output).splitlines()), output
