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
        return ["the coordinator does not respond"] if result.status else problems.left_over(result.json())

    world.final_checks.append(left_over)


async def _serve(world):
    async def receive(reader, writer):
        with contextlib.suppress(asyncio.IncompleteReadError, ConnectionError), contextlib.closing(writer):
            head = await reader.readuntil(b"\r\n\r\n")
            body = await reader.readexactly(int(re.search(rb"(?i)content-length: (\d+)", head)[1]))
            status = 503 if world.notes.get("webhook down") else 200
            if status == 200:
                world.tell(f"the webhook receives {body.decode()}")
                world.notes["messages"].append(json.loads(naming.translate(body.decode(), world.first_names)))
            writer.write(b"HTTP/1.1 %d \r\nContent-Length: 0\r\n\r\n" % status)

    listener = socket.socket()
    listener.bind((DESK, PORT))
    listener.listen()
    await asyncio.start_server(receive, sock=listener)
    await asyncio.Event().wait()


@registry.action(weight=1, after=("0s", "10s"))
def notify(world, after):
    if "messages" not in world.notes:
        world.notes["messages"] = []
        KERNEL.start(kernel.Process(world.desk, "webhook"), lambda: asyncio.run(_serve(world)))
        world.final_checks.append(lambda: _unresolved(world))
    receiver = {"url": f"http://{DESK}:{PORT}/", "after": after, "severity": "critical"}
    world.apply(lambda document: document.update(notify={"ops": receiver}))


@registry.fault(weight=1, when=lambda world, **_: "messages" in world.notes, seconds=(12, 45))
def break_webhook(world, seconds):
    world.notes["webhook down"] = True
    KERNEL.after(seconds, world.notes.pop, "webhook down", None)


def _unresolved(world):
    """Return the problems whose end has not been reported. Going back to an earlier revision removes the receiver."""
    if any(
        request.kind in {"rollback", "abort", "restore"} or "--confirm" in request.words
        for request in world.records.accepted()
    ):
        return []
    last = {
        one["labels"]["id"]: one["status"] for message in world.notes["messages"] for one in message["alerts"]
    }
    return [
        f"the end of {problem} was not reported" for problem, status in last.items() if status == "firing"
    ]


@registry.action(weight=0, messages=("",))
def expect_messages(world, messages):
    """`messages` lists what the webhook has received, as in `firing site_offline/b1, resolved site_offline/b1`."""
    received = ", ".join(
        " ".join((message["status"], *sorted(one["labels"]["id"] for one in message["alerts"])))
        for message in world.notes["messages"]
    )
    if received != messages:
        raise BrokenPromiseError("story", f"the webhook has received: {received}")
