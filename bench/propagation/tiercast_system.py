"""Starts Tiercast's processes for the benchmark: the coordinator, one relay per site, and the agents."""

import sys
from collections.abc import Mapping

import msgspec

from bench.propagation import drivers, program, programs, roster, running_system
from tiercast_core.trust import tokens

LINKED_S = 60.0
ANY_PORT = "0"
IC = "ic"
WATCHED = "watched"


class Tiercast:
    """Tiercast as a measured system."""

    name = "tiercast"
    flat = False
    lacks = (
        "agents take signatures unverified and keep no ledger, except in mode full; MIC and ICs do both. Mode lean:"
        " minimal agents in Python, like the clients of the others"
    )

    def __init__(self) -> None:
        self.mic_port = ANY_PORT
        self.ports: list[str] = []

    def missing(self) -> str:
        return ""

    async def start(self, order: running_system.Order, made: running_system.Stand) -> None:
        participants = roster.make(
            sites=order.sites,
            agents=order.agents,
            tls=order.tls,
            wall=drivers.CLOCK.wall(),
            token=tokens.new_token(drivers.RANDOM),
        )
        roster.save(msgspec.structs.replace(participants, heartbeats=order.heartbeats), order.directory)
        mic = made.add(running_system.PUBLISHER, await _start("mic", "mic", order))
        startup = await mic.hear()
        made.loop, made.prepares = startup["loop"], True
        self.mic_port = str(startup["port"])
        relays = [made.add(IC, await self._start_relay(n, order, ANY_PORT)) for n in range(order.sites)]
        self.ports = [str((await item.hear())["port"]) for item in relays]
        ports = ",".join(self.ports)
        module = "lean_agents" if order.mode == roster.LEAN else "agents"
        agent_groups = [
            made.add(
                running_system.AGENTS,
                await _start(f"agents{n}", module, order, str(first), str(last), ports, order.mode),
            )
            for n, (first, last) in enumerate(order.shares())
        ]
        for agent_group in agent_groups:
            await agent_group.hear()
        await mic.ask({"converged": True}, LINKED_S)
        made.hops = {"mic-ic": (running_system.PUBLISHER, "out"), "ic-agent": (running_system.AGENTS, "in")}

    async def again(self, number: int, order: running_system.Order, made: running_system.Stand) -> programs.Program:
        """Restart a stopped site relay with its previous cache and port. The new process also measures the latency
        of its event loop.
        """
        started = await self._start_relay(number, order, self.ports[number], WATCHED)
        made.programs[IC][number] = started
        await started.hear()
        return started

    async def _start_relay(self, number: int, order: running_system.Order, *more: str) -> programs.Program:
        arguments = (str(number), self.mic_port, *more)
        return await _start(f"ic{number}", "ic", order, *arguments, environment=order.behind_lines([number]))


async def _start(
    name: str,
    module: str,
    order: running_system.Order,
    *arguments: str,
    environment: Mapping[str, str] | None = None,
) -> programs.Program:
    argv = (sys.executable, "-P", "-m", f"bench.propagation.{module}", str(order.directory), *arguments)
    loop = {program.LOOP: order.loop} if order.loop else {}
    return await programs.start(name, argv, order.directory, {**loop, **(environment or {})})
