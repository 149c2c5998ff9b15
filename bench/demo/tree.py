"""Prints the tree of servers with the time at which each tier received a revision, taken from the processes'
logs.

Times are relative to the moment at which the coordinator issued the revision. All processes use the same clock.
"""

import datetime as dt
import json
import pathlib
from collections.abc import Iterator
from typing import Any

import msgspec

from bench.demo import addresses, cluster, observe, story


class Moment(msgspec.Struct, frozen=True):
    """An event from a process's log, with its time."""

    wall_s: float
    event: str
    level: str


def show(position: story.Story, revision: int) -> None:
    """Print when each site relay, server agent and worker process received a revision. Raises `UnseenError` if one
    of them never logged the revision.
    """
    issued = _issued(position, revision)
    with position.show.step(f"show when each tier received revision {revision}"):
        position.show.seen(f"coordinator {addresses.FIRST.name:<26} r{revision} issued   {_clock(issued)}")
        for site in dict.fromkeys(server.site for server in addresses.PLACES.values()):
            relay, *servers = _site(position.world, site, revision, issued)
            position.show.seen(relay)
            position.show.detail(*servers)


def _site(world: cluster.World, site: str, revision: int, issued: float) -> Iterator[str]:
    servers = addresses.of_site(site)
    yield _row(f"  site relay {site}", revision, "accepted", _ic(world, servers, revision) - issued)
    for server in servers:
        own = _moments([world.log(server.name)], revision)
        accepted = _first(own, "server acks", "accepted") - issued
        ready = _first(own, "server acks", "ready") - issued
        name = f"    server agent {server.name}@{server.address}"
        yield _row(name, revision, "accepted", accepted) + f", ready {_span(ready)}"
        for node in sorted(path.name for path in (world.directory(server.name) / "nodes").iterdir()):
            log = world.directory(server.name) / "logs" / f"{node}.log"
            ready = _first(_moments([log], revision), "node acks", "ready") - issued
            yield _row(f"      worker {node.partition('@')[0]}", revision, "ready", ready)


def _ic(world: cluster.World, servers: tuple[addresses.ServerAddress, ...], revision: int) -> float:
    """Return the time at which a site's relay received the revision. A relay that has just started may get the
    revision from its server's local cache instead of from the coordinator.
    """
    logs = [log for server in servers for log in (world.directory(server.name) / "logs").glob("*ic*@*.log")]
    lines = [moment for moment in _moments(logs, revision) if moment.event in ("mirrored", "node acks")]
    if not lines:
        raise observe.UnseenError(f"no site relay logged revision {revision}")
    return min(moment.wall_s for moment in lines)


def _moments(logs: list[pathlib.Path], revision: int) -> list[Moment]:
    return [moment for log in logs for moment in _of_log(log, f"r{revision}")]


def _of_log(log: pathlib.Path, revision: str) -> Iterator[Moment]:
    for line in log.read_text(encoding="utf-8", errors="replace").splitlines():
        try:
            data: dict[str, Any] = json.loads(line)
        except ValueError:
            continue
        if data.get("revision") == revision:
            wall = dt.datetime.fromisoformat(data["time"]).timestamp()
            yield Moment(wall, data["event"], data.get("reached", ""))


def _first(lines: list[Moment], event: str, level: str) -> float:
    """Return the time at which an event was first logged."""
    result = [moment.wall_s for moment in lines if moment.event == event and level in ("", moment.level)]
    if not result:
        raise observe.UnseenError(f"no process logged {event!r} {level}".rstrip())
    return result[0]


def _issued(position: story.Story, revision: int) -> float:
    history = json.loads(position.run("history", "-o", "json").out)
    for item in history["revisions"]:
        if item["version"][1] == revision:
            return float(item["issued"])
    raise observe.UnseenError(f"revision {revision} is not in the history")


def _row(name: str, revision: int, level: str, span_s: float) -> str:
    return f"{name:<38} r{revision} {level:<8} {_span(span_s)}"


def _span(span_s: float) -> str:
    return f"+{span_s * 1000:.0f} ms"


def _clock(wall_s: float) -> str:
    return dt.datetime.fromtimestamp(wall_s, dt.UTC).strftime("%H:%M:%S.%f")[:-3] + "Z"
