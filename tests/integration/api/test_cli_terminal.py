"""Commands in a terminal of their own, with a person who types Ctrl-C; and a context with several servers."""

import contextlib
import os
import pathlib
import subprocess
from collections.abc import AsyncIterator

import anyio
import anyio.to_thread
import msgspec
import pytest

from coordinator.api.http import server
from tests.support import cli_process, conditions, fake_mic, installation
from tiercast import errors
from tiercast.api import base, views
from tiercast.common import clock
from tiercast_core.host import metrics

pytestmark = [pytest.mark.anyio, pytest.mark.integration]

CTRL_C = "\x03"
Verb = base.Verb
OWN_TERMINAL = """\
import fcntl, os, sys, termios
os.setsid()
fcntl.ioctl(0, termios.TIOCSCTTY, 0)
from tiercast_cli.main import main
main()
"""


@contextlib.asynccontextmanager
async def typed_at(
    served_system: cli_process.System, *words: str
) -> AsyncIterator[tuple[cli_process.Screen, subprocess.Popen[str]]]:
    """The command with a terminal that is its own: what is typed there may be a signal."""
    screen = cli_process.Screen()
    running = subprocess.Popen(
        [str(installation.python()), "-P", "-c", OWN_TERMINAL, *words],
        env={**served_system.environment, "NO_COLOR": "1"},
        stdin=screen.theirs,
        stdout=subprocess.PIPE,
        stderr=screen.theirs,
        text=True,
    )
    with cli_process.ended(running):
        os.close(screen.theirs)
        try:
            yield screen, running
        finally:
            screen.close()


async def left(running: subprocess.Popen[str]) -> str:
    out: str = await anyio.to_thread.run_sync(lambda: running.communicate(timeout=cli_process.WITHIN_S)[0])
    return out


async def test_ctrl_c_while_waiting_detaches_and_says_how_to_go_on(tmp_path: pathlib.Path) -> None:
    async with cli_process.system(tmp_path) as served_system:
        served_system.mic.answers[Verb.ROLLOUT] = cli_process.RUNNING
        async with typed_at(served_system, "apply", "d-7f3a") as (screen, running):
            await conditions.eventually(lambda: screen.shows("apply on top of revision 41? [y/N]"))
            screen.type("y\n")
            await conditions.eventually(
                lambda: screen.shows("n2 (north) and 1 more: applying, role web2 is not ready yet")
            )
            screen.type(CTRL_C)
            await conditions.eventually(
                lambda: screen.shows("detached; the rollout continues; follow it with `tiercast status ro-7 -w`")
            )
            await left(running)
        assert running.returncode == 130
        assert {verb for verb, _ in served_system.mic.calls} == {Verb.WHOAMI, Verb.PLAN, Verb.APPLY, Verb.ROLLOUT}


class Journal(fake_mic.FakeUpstream):
    """Tells its events once, and is silent after them."""

    async def ask(self, verb: str, data: bytes) -> tuple[str, bytes]:
        call = msgspec.msgpack.decode(data, type=base.Call)
        if verb == Verb.EVENTS:
            request = msgspec.json.decode(call.body, type=views.Events)
            if not request.after:
                view = views.EventsView("3.10", False, (), fake_mic.STATUS)
                return "", msgspec.json.encode(view)
            if request.after != "3.10":
                await anyio.sleep(request.wait_s)
                return "", msgspec.json.encode(views.EventsView("3.14", False, ()))
        return await super().ask(verb, data)


async def test_events_are_followed_until_ctrl_c_and_gone_on_with_after_it(tmp_path: pathlib.Path) -> None:
    async with cli_process.system(tmp_path, Journal()) as served_system:
        async with typed_at(served_system, "events", "-f", "-o", "json") as (screen, running):
            await conditions.eventually(lambda: screen.shows("revision 42  failed"))
            stdout = running.stdout
            assert stdout is not None
            lines = [await anyio.to_thread.run_sync(stdout.readline) for _ in range(4)]
            screen.type(CTRL_C)
            await conditions.eventually(lambda: screen.shows("to resume: tiercast events -f --after 3.14"))
            await anyio.to_thread.run_sync(lambda: running.wait(timeout=cli_process.WITHIN_S))
        assert running.returncode == 130
        assert [msgspec.json.decode(line)["id"] for line in lines] == ["3.11", "3.12", "3.13", "3.14"]


async def test_a_server_without_a_coordinator_is_passed_over_for_one_that_has_one(
    tmp_path: pathlib.Path,
) -> None:
    async with cli_process.system(tmp_path) as running:
        lonely = fake_mic.FakeUpstream()
        away = errors.NoCoordinatorError("no coordinator (MIC) answers now")
        lonely.answers = dict.fromkeys(lonely.answers, away)
        app = server.application(lonely, clock.SystemClock(), clock.SystemRandom(), metrics.Metrics())
        runner = await server.serve(app, "127.0.0.1", 0, running.tls)
        try:
            url = f"https://127.0.0.1:{runner.addresses[0][1]}"
            running.known_as(url, running.url)
            assert (await running.run("status"))[0] == 0
            code, out, _ = await running.run("apply", "d-7f3a", "--yes", "--wait", "none")
            assert (code, out) == (0, "started: rollout ro-7\n")
            running.known_as(url)
            code, _, stderr = await running.run("status")
            assert (code, "no coordinator (MIC) answers now" in stderr) == (8, True)
        finally:
            await runner.cleanup()
    assert len(lonely.calls) >= 3
