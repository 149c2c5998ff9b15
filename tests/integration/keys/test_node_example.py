"""`examples/till/till.js` acknowledges its settings on the agent's real socket."""

import pathlib
import subprocess
import types

import anyio.from_thread
import pytest

from nodeagent.servershell.local import local_keys, view_socket
from tests.support import browser, conditions, local_agent
from tiercast.common import clock
from tiercast_core.settings import program_problems

pytestmark = pytest.mark.integration
EXAMPLE = pathlib.Path(__file__).parents[3] / "examples" / "till" / "till.js"


def test_the_example_accepts_rejects_and_reports_again_after_a_restart_of_the_agent(tmp_path_factory):
    async def serve(task_status):
        agents[:] = agents or [local_agent.Agent(folder, clock.SystemClock())]
        await agents[0].start()
        agents[0].place("till")
        keys = types.SimpleNamespace(reader=local_keys.Reader(agents[0].copy, lambda: (b"/kv/",)))
        await view_socket.LocalViewServer(None, keys, reports=agents[0].readers).serve(path, task_status=task_status)

    def expect(*expected, **values):
        if values:
            portal.call(lambda: agents[0].publish(**values))
        conditions.until(
            lambda: (
                [(one.role, one.state, one.revision, one.reason) for one in portal.call(agents[0].ask).listed]
                == [("till", *expected)]
            )
        )

    folder, agents = tmp_path_factory.mktemp("node"), []
    path, reason = str(folder / "view.sock"), "the discount must be below the price"
    state = folder / "state" / "till"
    (state / "files").mkdir(parents=True)
    with anyio.from_thread.start_blocking_portal() as portal:
        serving, _ = portal.start_task(serve)
        program = subprocess.Popen(
            [browser.NODE, EXAMPLE, "till/"], env={"TIERCAST_SOCKET": path, "TIERCAST_ROLE": "till"}
        )
        try:
            expect("current", 1, "", price=250, discount=10)
            expect("rejected", 1, reason, discount=300)
            problem = conditions.until(lambda: program_problems.read(state))
            assert problem == "till rejects revision 2 of the settings in /kv/till/"
            serving.cancel()
            conditions.until(lambda: not conditions.listens(path))
            serving, _ = portal.start_task(serve)
            expect("rejected", 1, reason)
            expect("current", 3, "", discount=None)
            conditions.until(lambda: program_problems.read(state) == "")
        finally:
            program.kill()
            program.wait()
            serving.cancel()
