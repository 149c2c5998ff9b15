"""What happens to machines and lines besides `faults`: disks without any room, a directory that takes nothing, machines
that stand still, connections that fall silent for ever, power that fails under several servers at one moment, and a
wall clock that is set.
"""

from collections.abc import Callable

from tests.simulation import faults, servers, world

DAY_S = 86_400.0
FROZEN_S = 30.0  # below what `checkers` forgives a ServerShell that stands still


class Outages(faults.Faults):
    """All of them, and those of `faults`."""

    def __init__(self, stage: world.World) -> None:
        super().__init__(stage)
        more: tuple[tuple[int, Callable[[], None]], ...] = (
            (12, self.fill_disks),
            (12, self.fall_silent),
            (8, self.cut_power),
            (6, self.set_clock),
            (8, self.fail_directory),
            (6, self.freeze),
        )
        self.kinds += more
        self._weights += [weight for weight, _ in more]

    def end(self) -> None:
        for server in self._world.servers.values():
            self._make_room(server)
        super().end()

    def _some(self) -> list[servers.Server]:
        """Any subset, of one at least."""
        every = list(self._world.servers)
        return [self._world.servers[name] for name in self._rng.sample(every, self._rng.randint(1, len(every)))]

    def fill_disks(self) -> None:
        """No file can be written there for a while, not even a small one."""
        for server in self._some():
            for disk in (server.disk, *server.states.values()):
                disk.full = True
            self._later(2.0, 40.0, lambda server=server: self._make_room(server))  # type: ignore[misc]

    def _make_room(self, server: servers.Server) -> None:
        for disk in (server.disk, *server.states.values()):
            disk.full = disk.late = False

    def fail_directory(self) -> None:
        """Every write to one directory of a server fails, whether it took effect or not; the others work."""
        server = self._server()
        disk = self._rng.choice([server.disk, *server.states.values()])
        disk.full = self._rng.random() < 0.5
        disk.late = not disk.full
        self._later(2.0, 40.0, lambda: self._make_room(server))

    def freeze(self) -> None:
        """All processes of a machine stand still for a while, and then go on as if nothing had happened."""
        server, stage = self._server(), self._world
        tiers = [*stage.relays.values(), *([] if stage.master is None else [stage.master])]
        found = [one for one in tiers if one.host == server.name]
        found += [*server.nodes.values(), *([] if server.shell is None else [server.shell])]
        stage.env.stands_still(FROZEN_S)
        halted = [one.halt() for one in found if one.alive]

        def thaw() -> None:
            for go_on in halted:
                go_on()

        self._later(5.0, FROZEN_S, thaw)

    def fall_silent(self) -> None:
        """A router forgets the connections of a server."""
        self._world.network.silence(self._server().name)

    def cut_power(self) -> None:
        """Under any servers at one moment, MIC's too."""
        for server in self._some():
            server.power_off()
            self._later(0.5, 20.0, server.power_on)

    def set_clock(self) -> None:
        """MIC's wall clock jumps, to and fro."""
        self._world.env.clock_error_s = self._rng.uniform(-DAY_S, DAY_S)
