"""An installed server serves etcdctl. The other tests of the etcd API run the listener in their own process."""

import os
import subprocess

import pytest

from bench.demo import addresses
from tests.support import conditions, loaded_commands

SERVER = addresses.ServerAddress("c1", "central", "127.0.93.1")
PORT = 23790
DOCUMENT = f"schema: tiercast/2\nroles:\n  mic1: {{type: mic, order: 1, params: {{etcd_port: {PORT}}}}}\n"


@pytest.mark.etcd
def test_etcdctl_writes_and_reads_a_key():
    with loaded_commands.World({SERVER.name: SERVER}) as world:

        def tiercast(line):
            result = world.run(*line.split())
            assert result.code == 0, result
            return result.out

        def etcdctl(*words):
            options = ("--cacert=app/ca.pem", "--cert=app/cert.pem", "--key=app/key.pem")
            timeouts = ("--dial-timeout=60s", "--command-timeout=60s")
            command = ["etcdctl", f"--endpoints=https://{SERVER.address}:{PORT}", *options, *timeouts, *words]
            environment = {"PATH": os.environ["PATH"], "ETCDCTL_API": "3"}
            return subprocess.check_output(command, cwd=world.root, env=environment, text=True).strip()

        tiercast(f"server init --name c1 --address {SERVER.address} --dir {world.directory('c1')}")
        world.start("c1")
        conditions.until(lambda: world.run("status").code == 0, "the API responds")
        (world.root / "system.yaml").write_text(DOCUMENT)
        tiercast("apply system.yaml --yes")
        tiercast("admin add app --role operator --no-password")
        tiercast("admin token create app --ttl 1d --scope kv:/kv/app/:rw --certificate app")

        assert etcdctl("put", "app/a", "1") == "OK"
        assert etcdctl("get", "app/a", "--print-value-only") == tiercast("kv get app/a").strip() == "1"
