"""The role types of docs/how-to/role-type.md, installed into an environment of their own as the page says, on a server
that runs them.
"""

import pathlib
import re
import shutil
import subprocess
import sys
import sysconfig

import pydantic
import pytest

from bench.demo import addresses, cluster, observe
from nodeagent import testing
from tests.integration import two_site_cluster as clusters
from tests.support import loaded_commands, manual
from tiercast_core import role

pytestmark = pytest.mark.integration

ROOT = pathlib.Path(__file__).resolve().parents[3]
PAGE = (ROOT / "docs" / "how-to" / "role-type.md").read_text(encoding="utf-8")
FILE = re.compile(r"^`(ticker/[\w./]+)`.*?^```\w+\n(.*?)^```", re.MULTILINE | re.DOTALL)
EXAMPLES = manual.python_examples("how-to/role-type.md")
ROLE = re.compile(r"^roles:\n  (ticker1: .*)$", re.MULTILINE)
C1 = addresses.ServerAddress("c1", "central", "127.0.62.1")
DOCUMENT = """
schema: tiercast/1
general: {{master_domain: acme}}
domains: {{acme: {{fqdn: acme.example}}}}
sites: {{central: {{type: master, domains: [acme]}}}}
servers: {{c1: {{interfaces: {{lan: "127.0.62.1"}}}}}}
roles:
  mic1: {{type: mic, order: 1}}
  dc1: {{type: dc, order: 1}}
  ws1: {{type: ws, order: 1}}
  notice1: {{type: notice, params: {{port: 8090, text: closed}}}}
  {ticker}
structure: {{central: {{c1: [mic1, dc1, ws1, notice1, ticker1]}}}}
"""


@pytest.fixture
def environment(tmp_path: pathlib.Path) -> pathlib.Path:
    """Programs of a Python environment that has all of ours and the package of the page, written and installed."""
    made = tmp_path / "venv"
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", made], check=True)
    packages = next(made.glob("lib/python*/site-packages"))
    ours = sysconfig.get_paths()["purelib"]
    (packages / "ours.pth").write_text(f"import site; site.addsitedir({ours!r})\n")
    for name, text in FILE.findall(PAGE):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    pip = [sys.executable, "-m", "pip", "--python", made / "bin" / "python", "install", "--quiet"]
    offline = ["--no-deps", "--no-index", "--no-build-isolation"]
    shutil.copytree(ROOT / "examples" / "notice", tmp_path / "notice")
    subprocess.run([*pip, *offline, tmp_path / "ticker", tmp_path / "notice"], check=True)
    command = made / "bin" / "tiercast"
    command.write_text(f"#!{made}/bin/python\nfrom tiercast_cli import start\nstart.main()\n")
    command.chmod(0o755)
    return made / "bin"


def run_their_tests(environment: pathlib.Path) -> None:
    """Those of the page and of the example, in their own environment."""
    written = environment.parent / "test_ticker.py"
    (text,) = (text for text in EXAMPLES if "import ticker" in text)
    written.write_text(text)
    for tests in (written, environment.parents[1] / "notice"):
        words = ["-m", "pytest", "-q", "-p", "no:cacheprovider", tests]
        ran = subprocess.run([environment / "python", *words], capture_output=True, text=True, check=False)
        assert ran.returncode == 0, ran.stdout + ran.stderr


def test_the_pydantic_model_of_the_page_validates_the_parameters() -> None:
    installed = {text for _, text in FILE.findall(PAGE)}
    (text,) = (text for text in EXAMPLES if text not in installed and "import ticker" not in text)
    exec(text, names := {"pydantic": pydantic})
    kind = role.RoleType("ticker", names["TickerParams"], lambda: role.Role)
    assert kind.read({"file": "/ticks"}).every_s == 1.0
    assert len(testing.findings_of(kind, {"file": "ticks", "every_s": 0})) == 2


@pytest.mark.system
def test_the_role_type_of_the_page_runs_and_takes_new_parameters_hot(
    environment: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert len(FILE.findall(PAGE)) == 3
    run_their_tests(environment)
    monkeypatch.setattr(cluster, "command", lambda: str(environment / "tiercast"))
    with loaded_commands.World({"c1": C1}) as running:
        ticks = running.root / "ticks"
        found = ROLE.search(PAGE)
        assert found is not None
        text = DOCUMENT.format(ticker=found[1].replace("/tmp/ticks", str(ticks)))
        document = running.root / "system.yaml"
        words = ("--name", "c1", "--address", C1.address, "--site", "central", "--master-domain", "acme")
        assert running.run("server", "init", *words, "--dir", str(running.directory("c1"))).code == 0
        running.start("c1")
        clusters.until(lambda: running.run("status").code == 0, "the API answers")

        document.write_text(text.replace("every_s: 0.2", "every: 0.2"))
        refused = running.run("validate", str(document))
        assert (refused.code, "S18" in refused.stderr + refused.out) == (3, True)

        document.write_text(text)
        applied = running.run("apply", str(document), "--yes")
        assert applied.code == 0, applied
        clusters.until(lambda: ticks.exists() and len(ticks.read_text().splitlines()) > 2, "the role ticks")
        assert observe.page(C1.address, 8090) == "closed"

        document.write_text(text.replace("every_s: 0.2", "every_s: 0.1"))
        changed = running.run("apply", str(document), "--yes")
        assert changed.code == 0, changed
        assert "1 to reload, 0 to restart" in changed.stderr + changed.out
