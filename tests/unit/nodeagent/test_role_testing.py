"""The test kit for authors names what their type promises and the role does not keep."""

import pathlib
import socket
import sys
from collections.abc import Iterator
from typing import Any, ClassVar

import anyio
import anyio.abc
import anyio.lowlevel
import pytest

from bench import ports
from nodeagent import testing
from tiercast_core import effects, names, role


class Params(role.Params, frozen=True):
    port: int = 0
    word: str = ""


class Liar:
    """Does what its parameter `word` says."""

    kept: ClassVar[list[socket.socket]] = []

    async def start(self, params: Params, context: role.Context) -> None:
        self._params, self._context = params, context
        if params.word == "refuse":
            raise role.RoleRefusedError("no", "not here")
        if params.word == "break":
            raise ValueError("odd")
        if params.word == "leave a program":
            sleeps = (sys.executable, "-S", "-c", "import time; time.sleep(1000)")
            context.launcher.spawn(effects.Command(sleeps, {}, "/", context.log_path))
        self._listener = None
        if params.port:
            self._listener = await anyio.create_tcp_listener(local_host="127.0.0.1", local_port=params.port)

    async def apply(self, old: Params, new: Params) -> role.Applied:
        return role.RestartNeeded("always") if new.word == "restart" else role.AppliedHot()

    async def configured(self, view: role.View) -> None:
        pass

    async def stop(self) -> None:
        if self._listener is None:
            return
        if self._params.word == "keep the port":
            self.kept.append(self._listener.extra(anyio.abc.SocketAttribute.raw_socket))
            return
        await self._listener.aclose()

    def report(self) -> role.Report:
        return role.Report(role.Health.HEALTHY)


def kind(**more: Any) -> role.RoleType:
    return role.RoleType(names.RoleTypeName("liar"), Params, lambda: Liar, hot=lambda _old, _new: True, **more)


@pytest.fixture
def node(tmp_path: pathlib.Path) -> Iterator[testing.Node]:
    with testing.Node(kind(ports=lambda params: (params.port,) if params.port else ()), tmp_path) as made:
        yield made


def test_refusals_and_faults_are_distinguished_and_leave_what_ran(node: testing.Node) -> None:
    with pytest.raises(role.RoleRefusedError, match="not here"):
        node.start({"word": "refuse"})
    with pytest.raises(testing.FailedError, match="exception: the role failed unexpectedly: odd"):
        node.start({"word": "break"})
    with pytest.raises(role.RoleRefusedError, match="unknown field"):
        node.start({"words": ""})
    assert node.start({}).health is role.Health.HEALTHY
    assert node.change({"word": ""}) == "unchanged"
    assert node.change({"word": "other"}) == "hot"


def test_a_change_that_is_other_than_the_plan_says_is_named(node: testing.Node) -> None:
    node.start({})
    with pytest.raises(AssertionError, match="predicted 'hot'"):
        node.change({"word": "restart"})


def test_what_is_left_after_a_stop_is_named_and_ended(node: testing.Node) -> None:
    node.start({"word": "leave a program"})
    with pytest.raises(AssertionError, match="1 processes running"):
        node.stop()
    node.start({"port": ports.free(), "word": "keep the port"})
    with pytest.raises(AssertionError, match="still open"):
        node.stop()
    Liar.kept.pop().close()


def test_a_port_that_does_not_answer_is_named(tmp_path: pathlib.Path) -> None:
    unused = ports.free()
    liar = kind(ports=lambda _params: (unused,))
    with testing.Node(liar, tmp_path) as node, pytest.raises(AssertionError, match=f"lists {unused}"):
        node.start({})


class Counter(Liar):
    """Changes its report at every turn of the event loop."""

    async def start(self, params, context):
        await super().start(params, context)
        self._count = 0
        context.background(self._run)

    async def _run(self):
        while True:
            self._count += 1
            self._context.changed()
            await anyio.lowlevel.checkpoint()

    def report(self):
        return role.Report(
            role.Health.DEGRADED if self._count % 20 == 19 else role.Health.HEALTHY, "", str(self._count)
        )


def test_a_change_does_not_deadlock_with_a_concurrent_health_report(tmp_path):
    counter = role.RoleType(names.RoleTypeName("counter"), Params, lambda: Counter, hot=lambda _old, _new: True)
    with testing.Node(counter, tmp_path) as node:
        node.start({})
        assert {node.change({"word": str(number)}) for number in range(20)} == {"hot"}
