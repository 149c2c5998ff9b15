"""`kv exec`, `kv render` and the Python client compare a program's metrics, with a real server and the real delays."""

import concurrent.futures
import contextlib
import json
import pathlib
import re
import subprocess
import sys

import pytest

from bench import ports
from tests.support import conditions
from tiercast import testing

pytestmark = [pytest.mark.integration, pytest.mark.system]
TIERCAST = str(pathlib.Path(sys.executable).with_name("tiercast"))
SERVICE = sys.executable, str(pathlib.Path(conditions.__file__).with_name("measured_service.py"))


def run(*words):
    return subprocess.run([TIERCAST, *words], capture_output=True, text=True, check=False)


def list_commands(name, port):
    service, url = [*SERVICE, name, str(port)], f"http://127.0.0.1:{port}"
    return {
        "client": [service],
        "exec": [[TIERCAST, "kv", "exec", "exec/", "--restart", "--metrics", url, "--", *service]],
        "lost": [[TIERCAST, "kv", "exec", "lost/", "--restart", "--metrics", f"{url}/typo", "--", *service]],
        "render": [service, [TIERCAST, "kv", "render", "rule.j2", "rule.conf", "--watch", "--metrics", url]],
    }[name]


def read_rules(name):
    return pathlib.Path(f"{name}.rules").read_text().split()


def change(name):
    def has_metrics():
        found = json.loads(run("kv", "readers", f"{name}/", "-o", "json").stdout)["readers"]
        return any(one.get("metrics", {}).get("unknown" if name == "lost" else "traffic") for one in found)

    conditions.until(has_metrics, f"{name} reports its metrics", 90)
    return run("kv", "put", f"{name}/rule", "bad", "--stage-time", "1s" if name == "lost" else "60s")


@pytest.mark.timeout(400)
def test_failing_requests_take_a_change_back_and_unknown_metrics_are_named(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    pathlib.Path("rule.j2").write_text('{{ key("render/rule") }}\n')
    names = "client", "exec", "render", "lost"
    with testing.server() as client, contextlib.ExitStack() as stack:
        for name in names:
            client.put(f"{name}/rule", "good")
            for command in list_commands(name, ports.free()):
                stack.callback(stack.enter_context(subprocess.Popen(command, stdin=subprocess.DEVNULL)).terminate)
        with concurrent.futures.ThreadPoolExecutor(len(names)) as pool:
            results = dict(zip(names, pool.map(change, names), strict=True))
        lost = results.pop("lost")
        assert (lost.returncode, read_rules("lost")) == (0, ["good", "bad"]), lost
        assert "were not known: GET /typo returned status 404" in lost.stdout + lost.stderr
        for name, done in results.items():
            assert done.returncode == 5, done
            assert re.search(r"\d+% of \d+ requests failed, against 0% before", done.stdout + done.stderr), done
            conditions.until(lambda name=name: len(read_rules(name)) >= 5, f"{name} returns")
            assert read_rules(name) == ["good", "bad", "good", "bad", "good"]
