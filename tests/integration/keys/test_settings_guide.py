"""The guide to settings, from the model to the rewind, on the server that the guide names."""

import os
import pathlib
import re
import subprocess
import sys

import pytest

from tests.support import manual
from tiercast import testing

pytestmark = [pytest.mark.integration, pytest.mark.system]
PAGE = (manual.DOCS / "how-to" / "settings.md").read_text(encoding="utf-8")


def steps():
    """Yield each command of the page, with the output that the page shows for it."""
    for kind, block in re.findall(r"^```(sh|console)\n(.*?)^```", PAGE, re.MULTILINE | re.DOTALL):
        if kind == "sh":
            yield from ((line, "") for line in block.splitlines())
        else:
            yield from re.findall(r"^\$ (.*)\n((?:[^$].*\n)*)", block, re.MULTILINE)
        if "token create" in block:
            yield "python shop.py", "20\n"


def to_lines(text):
    """Return the words of each line, without revisions and times."""
    return [re.sub(r"^\d+ +[\d-]{10} [\d:]{8}Z", "", line).split() for line in text.splitlines()]


@pytest.mark.timeout(600)
def test_the_commands_and_programs_of_the_guide_do_what_it_shows(tmp_path):
    for name, code in zip(("shop_settings.py", "shop.py"), manual.python_examples("how-to/settings.md"), strict=True):
        (tmp_path / name).write_text(code)
    (tmp_path / "production.yaml").write_text(re.search(r"```yaml\n(.*?)```", PAGE, re.DOTALL)[1])

    def run(command, **variables):
        environment = os.environ | {"PATH": f"{pathlib.Path(sys.executable).parent}:{os.defpath}"} | variables
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        return subprocess.run(["sh", "-c", command], cwd=tmp_path, env=environment, text=True, check=False, **pipes)

    with testing.server() as client:
        good_revision, token = 0, ""
        for command, expected in steps():
            done = run(re.sub(r"--to \d+", f"--to {good_revision}", command))
            assert bool(done.returncode) == expected.startswith("error"), (command, done.stdout)
            assert [line for line in to_lines(expected) if line not in to_lines(done.stdout)] == [], done.stdout
            if "token create" in command:
                good_revision, token = client.get("shop/pool_size").mod_revision, re.search(r"tca_\w+", done.stdout)[0]
        client.put("shop/pool_size", "30")
        done = run("tiercast kv apply production.yaml shop/ --prune --yes", TIERCAST_TOKEN=token)
        assert client.get("shop/pool_size").text == "20", done.stdout
