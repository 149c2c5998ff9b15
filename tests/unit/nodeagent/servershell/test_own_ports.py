"""The check of a prepared revision tells the role's own program from another that holds its port."""

import os
import socket
import subprocess

import msgspec
import pytest

from nodeagent.servershell.checks import prepare_check
from nodeagent.supervision import orphans
from tiercast_core.document import expansion, model
from tiercast_core.host import process_tree, procfs, role_types


def placed(**params):
    plain = {
        "schema": "tiercast/1",
        "general": {"master_domain": "acme"},
        "sites": {"north": {"type": "communication"}},
        "servers": {"n1": {"interfaces": {"lan": "127.0.0.1"}}},
        "roles": {"signs": {"type": "process", "params": {"command": ["sleep", "1000"], **params}}},
        "structure": {"north": {"n1": ["signs"]}},
    }
    return expansion.expand(msgspec.convert(plain, model.Document)).by_server["n1"]


@pytest.mark.parametrize(("holder", "codes"), [("signs", []), ("other", ["port"])])
def test_a_first_probe_may_name_only_a_port_that_its_own_program_holds(tmp_path, holder, codes):
    (worker := tmp_path / "worker").mkdir()
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port, environment = listener.getsockname()[1], {**os.environ, **orphans.marker_variables(worker, holder)}
        program = subprocess.Popen(
            ["sleep", "1000"], env=environment, pass_fds=[listener.fileno()], start_new_session=True
        )
    with program:
        try:
            (stat,) = (one for one in procfs.processes() if one.pid == program.pid)
            orphans.record_main_process(worker, holder, process_tree.identify(stat))
            problems = prepare_check.role_problems(
                placed(ready={"tcp": port}), placed(), role_types.load(), (), tmp_path
            )
        finally:
            program.kill()
    assert [problem.code for problem in problems] == codes
