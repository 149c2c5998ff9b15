"""Random runs of `standby_world`: `python -m tests.simulation.standby_runs FIRST COUNT` plays that many seeds."""

import collections
import itertools
import random
import sys
import time

from nodeagent.roles.programs import mode_tracker
from tests.simulation import standby_world
from tests.simulation.standby_world import MIC, ViolationError
from tiercast_core.propagation.failover import copies, holders, succession

EVENTS = 7


def partition(world, rng):
    everyone = [MIC, *world.servers]
    world.partition(rng.sample(everyone, rng.randint(1, len(everyone) - 1)))


def cut_one_link(world, rng):
    world.cuts.add(frozenset(rng.sample([MIC, *world.servers], 2)))


def cut_replication(world, rng):
    """Only once the standbys have connected: the program then does not notice the cut for a minute."""
    world.replication_cuts.add(frozenset(rng.sample(list(world.servers), 2)))


def lose_messages(world, rng):
    world.loss = rng.choice((0.2, 0.6))


def pause(world, rng):
    _server(world, rng).paused = True


def cut_power(world, rng):
    world.power(_server(world, rng).name, on=False)


def cut_all_power_and_restore_one(world, rng):
    for name in world.servers:
        world.power(name, on=False)
    world.run(2)
    world.restart_mic()
    world.power(rng.choice(list(world.servers)), on=True)


def restart_agent(world, rng):
    _server(world, rng).restart_agent(world.now)


def stop_mic(world, _rng):
    world.mic_up = False


def restart_mic(world, _rng):
    world.restart_mic()


def crash(world, _rng):
    """In a healthy system the program also loses its data, and what its standby has must survive."""
    active = world.active()
    if active is None or not active.server.acts:
        return
    spares = [one for one in world.programs() if one.instance in world.synced_for_certain]
    is_healthy = world.now - max(world.faulty_at, world.changed_at) > 20.0 and not world.replication_cuts
    is_switching = world.is_moving or world.record.successor is not None or active.stops_at is not None
    is_protected = is_healthy and spares and not is_switching
    world.is_exempt = True
    active.crash(loses_data=is_protected)
    if is_protected:
        world.floor = min(one.data for one in spares)
        if active.is_active:
            world.activated(active)
        world.run(20)


def switch_over(world, rng):
    workers = {(server, role) for group in world.groups.values() for role, server in group.homes.items()}
    synced = [one for one, state in world.states().items() if state == succession.SYNCED]
    synced = sorted(one for one in synced if (one.server, one.role) in workers)
    if world.mic_up and synced:
        world.request(rng.choice(synced))


def move(world, rng):
    if not world.mic_up or world.is_moving:
        return
    places = list(world.places)
    free = [name for name in world.servers if all(name != place[0] for place in places)]
    if len(places) == 1:
        world.move((places[0][::-1],))
    elif free:
        places[rng.randrange(len(places))] = (rng.choice(free),)
        world.move(tuple(places))


def strand(world, _rng):
    world.stranded = frozenset(name for name, one in world.servers.items() if not world.is_linked(one))


def force(world, rng):
    """The administrator switches the holder's server off first, as the warning says, and it returns to a
    whole network.
    """
    holder = world.record.holder
    others = [one for one in world.record.instances if one != holder and one.role in world.servers[one.server].roles]
    if world.now - world.faulty_at < 10.0 or not others or world.is_moving:
        return
    to = rng.choice(others)
    world.power(holder.server, on=False)
    world.is_exempt, world.synced_for_certain = True, set()
    is_local = bool(world.servers[to.server].participants) and rng.random() < 0.5
    world.mic_up = not is_local
    world.run(6)
    if is_local:
        world.promote(to)
    else:
        world.request(to, force=True)
    world.run(40)
    if world.active() is None:
        raise ViolationError(f"no active instance after {to} was promoted by force")
    world.heal()
    world.changed_at = world.now
    world.run(10)


def _has_other_copy(world, server):
    """Whether the system is calm, and an instance on another server has the data."""
    is_calm = world.now - max(world.faulty_at, world.changed_at) > 20.0 and not world.replication_cuts
    record = world.record
    others = [one for one in (record.holder, *record.synced) if one is not None and one.server != server.name]
    return is_calm and others and not world.is_moving and record.successor is None


def _lose_disk(world, rng, lose):
    """One server loses its data, alone or in a power cut. What the other instances have must survive."""
    world.heal()
    world.run(25)
    server = _server(world, rng)
    if not _has_other_copy(world, server):
        return
    world.floor = min(one.data for one in world.programs() if one.modes.present != mode_tracker.STOPPED)
    world.is_exempt, everyone = True, rng.random() < 0.5
    for name in world.servers if everyone else [server.name]:
        world.power(name, on=False)
    world.run(rng.choice((1, 5, 40)))
    lose(server)
    world.power(server.name, on=True)
    world.changed_at = world.now
    world.run(rng.choice((0, 30)))
    world.heal()
    world.changed_at = world.now
    world.run(int(standby_world.RECOVERY_S) + 30)
    world.floor = 0


def wipe_disk(world, rng):
    _lose_disk(world, rng, lambda server: [one.restore() for one in server.programs.values()])


def replace_machine(world, rng):
    _lose_disk(world, rng, lambda server: world.replace(server.name))


def restore_image(world, rng):
    """The image was taken before the last restart of the servers."""
    images = {one: one.image() for one in world.programs()}
    for server in world.servers.values():
        for program in server.programs.values():
            program.marking = copies.MarkerScheduler()
    _lose_disk(world, rng, lambda server: [one.restore(images.get(one)) for one in server.programs.values()])


def damage_data(world, rng):
    """The program crashes at every start until it has copied the data of another instance."""
    _lose_disk(
        world,
        rng,
        lambda server: [vars(one).update(is_damaged=one.was_active) for one in server.programs.values()],
    )


def restart_program(world, _rng):
    if (active := world.active()) is not None:
        active.must_stop = True


def stop_server(world, rng):
    world.stop(_server(world, rng).name)


def change_lease(world, rng):
    """Some servers keep their revision, as in a staged rollout or before a maintenance window."""
    if world.mic_up and not world.is_moving:
        for server in world.servers.values():
            server.is_held = rng.random() < 0.4
        world.change(stop_s=rng.choice((2.0, 5.0, 20.0)))


def heal(world, _rng):
    world.heal()


def _server(world, rng):
    """Prefer the server of the active instance."""
    active = world.active()
    return active.server if active is not None and rng.random() < 0.5 else rng.choice(list(world.servers.values()))


WEIGHTS = {
    partition: 4, cut_one_link: 2, cut_replication: 2, lose_messages: 1, pause: 2, cut_power: 2,
    cut_all_power_and_restore_one: 1, restart_agent: 1, stop_mic: 1, restart_mic: 1, crash: 2, switch_over: 4, move: 4,
    strand: 1, force: 1, heal: 5,
}  # fmt: skip
WITH_DATA = 1_000_000
"""The seeds from this number on also form new groups, have voters of release 0.3.0, and use `DATA_WEIGHTS`."""
DATA_WEIGHTS = {
    wipe_disk: 1, replace_machine: 1, restore_image: 0.5, damage_data: 0.5, restart_program: 1, stop_server: 2,
    change_lease: 2,
}  # fmt: skip


def begin(seed):
    """Return a running site of two to five servers, with a group or with a role that has `standby_on`."""
    rng = random.Random(seed)
    servers = tuple(f"n{number}" for number in range(1, rng.choice((2, 2, 3, 3, 3, 4, 5)) + 1))
    order = rng.sample(servers, len(servers))
    places = (tuple(order[:2]),) if rng.random() < 0.2 else tuple((name,) for name in order[: rng.choice((2, 2, 3))])
    position, with_data = rng.random() < 0.5, seed >= WITH_DATA
    is_new_group = with_data and len(places) > 1 and rng.random() < 0.4
    alone = rng.randrange(len(places)) if is_new_group else 0
    first = tuple(place if index == alone or not is_new_group else None for index, place in enumerate(places))
    world = standby_world.World(servers, first, position=position, seed=seed)
    if is_new_group:
        add_standbys(world, places, by_bundle=rng.random() < 0.5)
    world.run(rng.choice((6, 25, 25)))
    return world, rng


def add_standbys(world, places, *, by_bundle):
    """Give a role that has run alone its standbys. The role restarts, because its parameters change too."""
    world.run(10)
    if by_bundle:
        world.partition([MIC])
    world.change(places, stop_s=4.0)
    for server in world.servers.values():
        server.follow(world)
    world.run(20)
    if world.active() is None:
        raise ViolationError("a new group has no active instance")


def play(seed, counts=None):
    """Play one seed. Raises `ViolationError`."""
    world, rng = begin(seed)
    history, weights = [], WEIGHTS | (DATA_WEIGHTS if seed >= WITH_DATA else {})
    try:
        for event in rng.choices(list(weights), list(weights.values()), k=EVENTS):
            history.append(f"{world.now:.0f} {event.__name__}")
            event(world, rng)
            world.changed_at = world.now
            world.run(rng.choice((0, 1, 2, 3, 5, 12, 25, 25)))
            if world.active() is None and rng.random() < 0.3:
                world.run(int(standby_world.RECOVERY_S))
        _finish(world)
    except ViolationError as violation:
        raise ViolationError(f"seed {seed} at {world.now:.0f}: {violation}; after {', '.join(history)}") from None
    if counts is not None:
        counts.update(line.split()[1] for line in history)
        counts.update({"seeds": 1, "writes": world.writes, "holders": world.record.fence % holders.FENCE_LEAP})


def _finish(world):
    """Once everything is repaired, one instance is active, the others follow it, and every move completes."""
    world.heal()
    world.changed_at = world.now
    for _ in range(40):
        world.retries = {name for name, one in world.mic.participants.items() if one.record.failure}
        record = world.record
        if record.holder is not None and record.member(record.holder) is None and not record.synced:
            world.request(record.settings.members[0].instance, force=True)  # no synced instance is left
        world.run(3)
        states = sorted(world.states().values())
        if not world.is_moving and [state for state in states if state != succession.SYNCED] == ["active"]:
            return
    raise ViolationError(f"no recovery: {world.states()}, {world.record}")


def first_violation(seeds):
    """Return the first violation among the seeds, or an empty string."""
    for seed in seeds:
        try:
            play(seed)
        except ViolationError as violation:
            return str(violation)
    return ""


def main(first, count):
    counts, failed = collections.Counter(), 0
    for seed in itertools.islice(itertools.count(first), count):
        try:
            play(seed, counts)
        except ViolationError as violation:
            failed += 1
            print(violation)
    print(f"{failed} violations in {count} seeds, {time.process_time():.0f} CPU s: {dict(counts)}")
    return failed


if __name__ == "__main__":
    sys.exit(bool(main(int(sys.argv[1]), int(sys.argv[2]))))
