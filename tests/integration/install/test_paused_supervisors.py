"""A supervisor that is paused beyond the timeout of its wait does not take the pause for a signal."""

import subprocess
import sys
import textwrap
import time

import pytest

from tests.support import conditions

pytestmark = pytest.mark.integration
WAIT_S = 0.1
LAUNCHER = f"""
    from nodeagent.installer import launcher
    launcher.LOOK_S = {WAIT_S}
    agent = launcher._AgentProcess(["/bin/cat"], is_on_probation=True)
    def wait():
        agent.wait()
        return agent.was_stopped
"""
DEV = f"""
    from tiercast_cli.local.dev import processes
    def wait():
        return processes.Supervisor(0, {{signal.SIGTERM}}, set()).wait({WAIT_S})
"""
LOOP = """
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
    while not wait():
        print("waiting", flush=True)
    print("stopped", flush=True)
"""


@pytest.mark.parametrize("supervisor", [LAUNCHER, DEV], ids=["launcher", "dev"])
def test_only_a_signal_ends_the_wait(supervisor):
    command = [sys.executable, "-c", "import signal\n" + textwrap.dedent(supervisor + LOOP)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        try:
            for _ in range(5):
                assert process.stdout.readline() == "waiting\n"
                time.sleep(WAIT_S / 4)
                with conditions.frozen(process.pid):
                    time.sleep(2 * WAIT_S)
        finally:
            process.terminate()
        assert process.stdout.readlines()[-1] == "stopped\n"
