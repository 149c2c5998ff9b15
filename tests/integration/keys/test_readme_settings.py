"""The README's sessions with a document and with the files of examples/till print what the README shows."""

import json
import os
import pathlib
import re
import subprocess
import sys

import pytest

from tests.tidy import tree

pytestmark = [pytest.mark.integration, pytest.mark.system]


def mask(text):
    """Replace what differs between runs: the host, the account and the revisions."""
    return re.sub(r" on \S+ \(account \w+\)|(?<=revision )\d+", "", text)


def environment():
    return os.environ | {"PATH": f"{pathlib.Path(sys.executable).parent}:{os.defpath}", "PYTHONDONTWRITEBYTECODE": "1"}


@pytest.mark.timeout(300)
def test_the_commands_work_in_the_order_of_the_readme():
    readme = (tree.ROOT / "README.md").read_text()
    assert f"```yaml\n{(tree.ROOT / 'examples' / 'hello' / 'system.yaml').read_text()}```" in readme
    session = "".join(re.findall(r"^```console\n(.*?)^```", readme, re.MULTILINE | re.DOTALL))
    commands = [line.removeprefix("$ ") for line in session.splitlines() if line.startswith("$ ")]
    shown = [mask(line) for line in session.splitlines() if not line.startswith("$ ")]
    argv = ["tiercast", "dev", "--no-discovery", "--", "bash", "-c", "\n".join(["exec 2>&1", *commands])]
    output = subprocess.check_output(argv, cwd=tree.ROOT, env=environment(), stdin=subprocess.DEVNULL, text=True)
    assert [line for line in mask(output).splitlines() if line in shown] == shown, output


def test_the_schema_is_that_of_the_model():
    folder = tree.ROOT / "examples" / "till"
    argv = [sys.executable, "-m", "tiercast.schema", "till:Till"]
    generated = subprocess.check_output(argv, cwd=folder, env=environment())
    assert json.loads(generated) == json.loads((folder / "schema.json").read_text())
