"""The operator relies on the list of problems, and has them sent to a webhook on a machine of the head office."""

import asyncio  # noqa: TID251 the simulated sockets do not support anyio's listeners
import contextlib
import json
import re
import socket

from tests.simulation.chain import naming, registry
from tests.simulation.chain.promises import problems
from tests.simulation.chain.records import BrokenPromiseError
from tests.simulation.linux import kernel
from tests.simulation.linux.kernel import KERNEL

DESK, PORT = "10.0.0.99", 9093


@registry.at_founding
def expect_no_problems_at_the_end(world):
    def left_over():
        result = world.tiercast("status", "-o", "json")
        if result.status:
            return ["the coordinator does not respond"]
        return problems.left_over(world.records, result.json(), KERNEL.now)

    world.final_checks.append(left_over)


def _keep(world, message):
    if message["groupLabels"]["alertname"] == "TiercastHeartbeat":
        world.notes["heartbeats"].append(KERNEL.now)
    else:
        world.notes["messages"].append(message)


async def _serve(world):
    async def receive(reader, writer):
        with contextlib.suppress(asyncio.IncompleteReadError, ConnectionError), contextlib.closing(writer):
            head = await reader.readuntil(b"\r\n\r\n")
            body = await reader.readexactly(int(re.search(rb"(?i)content-length: (\d+)", head)[1]))
            status = world.notes.get("webhook down", 200)
            if status == 200:
                world.tell(f"the webhook receives {body.decode()}")
                _keep(world, json.loads(naming.translate(body.decode(), world.first_names)))
            writer.write(b"HTTP/1.1 %d \r\nContent-Length: 0\r\n\r\n" % status)

    listener = socket.socket()
    listener.bind((DESK, PORT))
    listener.listen()
    await asyncio.start_server(receive, sock=listener)
    await asyncio.Event().wait()


@registry.action(weight=1, after=("0s", "10s", "1m"), severity=("critical", "warning"), heartbeat=("", "20s"))
def notify(world, after, severity, heartbeat):
    if "messages" not in world.notes:
        world.notes["messages"] = []
        KERNEL.start(kernel.Process(world.desk, "webhook"), lambda: asyncio.run(_serve(world)))
        world.notes["heartbeats"] = []
        world.final_checks += (lambda: _unresolved(world), lambda: _needless(world))
    receiver = {"url": f"http://{DESK}:{PORT}/", "after": after, "severity": severity}
    receiver |= {"heartbeat": heartbeat} if heartbeat else {}
    world.apply(lambda document: document.update(notify={"ops": receiver}))


@registry.action(weight=0)
def remove_receiver(world):
    world.apply(lambda document: document.pop("notify", None))


@registry.fault(weight=1, when=lambda world, **_: "messages" in world.notes, seconds=(12, 45), status=(503, 429))
def break_webhook(world, seconds, status):
    world.notes["webhook down"] = status
    KERNEL.after(seconds, world.notes.pop, "webhook down", None)


def _unresolved(world):
    """Return the problems whose end has not been reported. Going back to an earlier revision removes the receiver."""
    if any(
        request.kind in {"rollback", "abort", "restore"} or "--confirm" in request.words
        for request in world.records.accepted()
    ):
        return []
    last = {one["labels"]["id"]: one["status"] for one in _alerts(world)}
    result = world.tiercast("status", "-o", "json")
    still_open = set() if result.status else {one["id"] for one in result.json()["problems"]}
    firing = {problem for problem, status in last.items() if status == "firing"}
    return [f"the end of {problem} was not reported" for problem in sorted(firing - still_open)]


def _alerts(world):
    return [alert for message in world.notes["messages"] for alert in message["alerts"]]


def _needless(world):
    """Return what a chain without faults has sent. The chain's operator does not always make backups."""
    if not problems.is_faultless(world.records):
        return []
    sent = {one["labels"]["id"]: one["annotations"] for one in _alerts(world)}
    return [
        f"{problem} was sent, although nothing has failed: {text}"
        for problem, text in sent.items()
        if problem != "backup" and not (problem.startswith("group/") and _is_handover_sent(world))
    ]


def _is_handover_sent(world):
    receivers = (request.document.get("notify", {}).get("ops", {}) for request in world.records.accepted())
    is_immediate = any(receiver.get("after") == "0s" for receiver in receivers)
    return is_immediate and world.records.excuse("P4: even the handover in a standby group is sent")


@registry.action(weight=0, seconds=(30,), heard=("yes", "no"))
def expect_heartbeat(world, seconds, heard):
    """The dead man's switch has, or has not, had a heartbeat in the last `seconds`."""
    if any(at > KERNEL.now - seconds for at in world.notes["heartbeats"]) != (heard == "yes"):
        raise BrokenPromiseError("story", f"the heartbeats came at {world.notes['heartbeats']}")


@registry.action(weight=0, messages=("",))
def expect_messages(world, messages):
    """`messages` lists what the webhook has received, as in `firing site_offline/b1, resolved site_offline/b1`."""
    received = ", ".join(
        " ".join((message["status"], *sorted(one["labels"]["id"] for one in message["alerts"])))
        for message in world.notes["messages"]
    )
    if received != messages:
        raise BrokenPromiseError("story", f"the webhook has received: {received}")
