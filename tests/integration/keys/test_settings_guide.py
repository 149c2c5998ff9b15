"""The guide to settings, from the tokens to the branch, on the server that the guide names."""

import contextlib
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
SECTIONS = dict(re.findall(r"^## (.*?)\n(.*?)(?=^## |\Z)", PAGE, re.MULTILINE | re.DOTALL))
ANSWER = """
import sys
for line in sys.stdin:
    print(eval(line, {}, dict(settings.current)), flush=True)
"""


def steps(title):
    """Yield each command of a section, with the output that the page shows for it."""
    for kind, block in re.findall(r"^```(sh|console)\n(.*?)^```", SECTIONS[title], re.MULTILINE | re.DOTALL):
        if kind == "sh":
            yield from ((line, "") for line in block.splitlines())
        else:
            yield from re.findall(r"^\$ (.*)\n((?:[^$].*\n)*)", block, re.MULTILINE)


def quoted(start):
    """Return the page's inline code that starts in this way."""
    return re.search(f"`({re.escape(start)}.*?)`", PAGE)[1]


def to_lines(text):
    """Return the words of each line, without revisions and times."""
    return [re.sub(r"^\d+ +[\d-]{10} [\d:]{8}Z", "", line).split() for line in text.splitlines()]


def environment(token):
    path = f"{pathlib.Path(sys.executable).parent}:{os.defpath}"
    return os.environ | {"PATH": path, "TIERCAST_TOKEN": token, "PYTHONDONTWRITEBYTECODE": "1"}


def run(token, command, expected=""):
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    done = subprocess.run(["sh", "-c", command], env=environment(token), text=True, check=False, **pipes)
    assert bool(done.returncode) == expected.startswith("error"), (command, done.stdout)
    assert [line for line in to_lines(expected) if line not in to_lines(done.stdout)] == [], done.stdout
    return done.stdout


def edit(name, old, new):
    text = pathlib.Path(name).read_text()
    assert old in text
    pathlib.Path(name).write_text(text.replace(old, new))


@contextlib.contextmanager
def release(token):
    """Run the guide's program with the present model, and yield a function that evaluates its settings."""
    argv = [sys.executable, "-uc", pathlib.Path("shop.py").read_text() + ANSWER]
    with subprocess.Popen(
        argv, env=environment(token), stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as shop:

        def ask(expression):
            print(expression, file=shop.stdin, flush=True)
            return shop.stdout.readline().strip()

        assert shop.stdout.readline()
        yield ask


def change_the_model(apply, token):
    with release(token) as old:
        edit("shop_settings.py", "    banner:", f"    {quoted('retries: int')}\n    banner:")
        edit("base.yaml", "banner:", f"{quoted('retries: 5')}\nbanner:")
        edit("production.yaml", "20", "21")
        assert ("1 of 1 reporting program" in apply(), old("pool_size")) == (True, "21")
    edit("shop_settings.py", "pool_size: pydantic.PositiveInt = 10", quoted("pool_size: pydantic"))
    with release(token) as old:
        edit("shop_settings.py", '"pool_size", "connections"', '"connections", "pool_size"')
        edit("production.yaml", "pool_size: 21", "connections: 22")
        assert ("- shop/pool_size" in apply(), old("pool_size, retries")) == (True, "(22, 5)")
    edit("shop_settings.py", '    banner: str = ""\n', "")
    edit("base.yaml", "banner: Welcome\n", "")
    with release(token) as new:
        assert ("- shop/banner" in apply(), new("pool_size")) == (True, "22")


@pytest.mark.timeout(600)
def test_the_commands_and_programs_of_the_guide_do_what_it_shows(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    texts = *manual.python_examples("how-to/settings.md"), *re.findall(r"```yaml\n(.*?)```", PAGE, re.DOTALL)
    for name, text in zip(
        ("shop_settings.py", "shop.py", "branch.py", "base.yaml", "production.yaml"), texts, strict=True
    ):
        pathlib.Path(name).write_text(text)
    with testing.server() as client:
        admin = os.environ["TIERCAST_TOKEN"]
        ci, review, shop = re.findall(r"tca_\w+", "".join(run(admin, *step) for step in steps("Create the tokens")))
        generate, check, write, mistake = steps("Apply the files from CI")

        def apply():
            return run(review, *generate) + run(review, *check) + run(ci, *write)

        apply()
        run(ci, *mistake)
        run(review, quoted("tiercast kv readers"))
        for step in steps("Read the settings"):
            run(shop, *step)
        password = "tiercast kv exec shop/ --secrets shop/ -- printenv SHOP_DB_PASSWORD"
        before = run(shop, password)
        run(ci, *list(steps("Create the tokens"))[-1])
        assert run(shop, password) != before
        change_the_model(apply, shop)
        good = client.history("shop/banner")[0].revision
        for command, expected in steps("Rewind a wrong change"):
            run(ci, re.sub(r"--to \d+", f"--to {good}", command), expected)
        pathlib.Path("publish.yaml").write_text(quoted("keys: {publish"))
        run(admin, "tiercast show active --document | sed '/^keys:/,/^[a-z]/{/^keys:/d;/^ /d}' > system.yaml")
        run(admin, "tiercast apply system.yaml publish.yaml --yes")
        assert "stored on 1 of 1 server" in apply()
        run("", "python branch.py", "db.example")
