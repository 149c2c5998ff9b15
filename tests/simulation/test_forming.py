"""Searches for a way in which members with empty volumes create a second system.

The real decision runs in every member. Questions and responses are delayed and lost one by one, joins and creations
take time, processes crash, volumes are wiped, and an operator turns a single volume into a working system.
"""

import random

import pytest

from coordinator.runtime.cluster import decision

SILENT = decision.Response(reason="it does not respond")
FAULTY_STEPS, CALM_STEPS = 100, 2000


class SecondSystemError(AssertionError):
    pass


class World:
    def __init__(self, rng, machine_type=decision.EmptyMember):
        self.rng, self.machine_type, self.has_faults = rng, machine_type, True
        self.names = [f"m{number}" for number in range(rng.choice((3, 3, 5)))]
        self.systems = 1
        self.volumes = dict.fromkeys(self.names, 0) | dict.fromkeys(rng.sample(self.names, rng.choice((0, 1, 1, 2))), 1)
        """The number of the system on each volume, or 0."""
        self.periods, self.cut_off = dict.fromkeys(self.names, ""), set()
        self.processes = {name: self.process(name) for name in self.names}
        self.speeds = [rng.choice((1, 0.3)), *[1] * (len(self.names) - 1)]  # the first member's rounds may be slow
        self.loss, self.wipes = rng.choice((0, 0, 0.3)), rng.choice((0.1, 0.4, 0.6))

    def is_lost(self, *ends):
        return self.has_faults and (self.rng.random() < self.loss or not self.cut_off.isdisjoint(ends))

    def response_of(self, other, asking):
        if self.is_lost(other, asking):
            return SILENT
        if self.volumes[other]:  # any volume may admit members, as it does after `store recover`
            return decision.Response(token="" if self.is_lost() else str(self.volumes[other]), coordinators=3)
        return decision.Response(period=self.periods[other], reason="it does not respond")

    def process(self, name):
        """Run one member. Anything can happen at each `yield`."""
        while not self.volumes[name]:
            machine, self.periods[name] = self.machine_type(name, self.names), str(self.rng.random())
            action = decision.Wait("")
            while isinstance(action, decision.Wait):
                responses = {}
                for other in self.rng.sample(machine.others, len(machine.others)):
                    yield
                    responses[other] = self.response_of(other, name)
                yield
                action = machine.decide(responses)
            self.periods[name] = ""
            yield
            if isinstance(action, decision.Create):
                self.systems += 1
                self.write(name, self.systems)
            elif self.volumes[action.member] == (system := int(responses[action.member].token)):
                yield  # the identity is on its way
                if not self.is_lost(name):
                    self.write(name, system)

    def write(self, name, system):
        self.volumes[name] = system
        if len(set(self.volumes.values()) - {0}) > 1:
            raise SecondSystemError(self.volumes)

    def step(self):
        process = self.processes[self.rng.choices(self.names, self.speeds)[0]]
        for _ in range(self.rng.choice((1, 1, 2, 8))):
            next(process, None)
        if self.has_faults and self.rng.random() < self.wipes:
            name, fault = self.rng.choice(self.names), self.rng.choice((*["wipe"] * 8, "crash", "partition"))
            if fault == "partition":
                self.cut_off = {name} if self.loss else set()
            elif fault == "crash" or self.volumes[name]:
                self.volumes[name] *= fault == "crash"
                self.periods[name], self.processes[name] = "", self.process(name)
                if self.rng.random() < 0.8:
                    next(self.processes[name], None)


def play(rng, machine_type=decision.EmptyMember):
    world = World(rng, machine_type)
    for _ in range(FAULTY_STEPS):
        world.step()
    return world


def test_no_second_system_is_created_and_all_members_join_once_the_faults_end(seed):
    for number in range(1000):
        world = play(random.Random(f"{seed}/{number}"))
        world.has_faults = False
        for _ in range(CALM_STEPS):
            if all(world.volumes.values()):
                break
            world.step()
        assert all(world.volumes.values()), (number, world.volumes)


class TrustsOneRound(decision.EmptyMember):
    def decide(self, responses):
        super().decide(responses)
        return super().decide(responses)


class TrustsSilence(decision.EmptyMember):
    def decide(self, responses):
        return super().decide(
            {name: decision.Response("x") if one is SILENT else one for name, one in responses.items()}
        )


@pytest.mark.parametrize("flawed", [TrustsOneRound, TrustsSilence])
def test_the_search_finds_a_flawed_decision(flawed):
    with pytest.raises(SecondSystemError):
        [play(random.Random(number), flawed) for number in range(5000)]


def test_two_empty_members_wait_for_an_operator():
    machine = decision.EmptyMember("a", ["a", "b", "c"])
    responses = {"b": decision.Response(period="1"), "c": decision.Response(coordinators=3)}
    assert [machine.decide(responses) for _ in range(3)] == [decision.Wait(decision.LOST_MAJORITY)] * 3


def test_an_empty_member_names_the_next_command_once_the_store_is_recovered():
    machine = decision.EmptyMember("b.svc", ["a.svc", "b.svc", "c.svc"])
    responses = {"a.svc": SILENT, "c.svc": decision.Response(coordinators=3, is_recovered=True)}
    assert "`tiercast apply --remove-coordinators a,b --strand a,b`" in machine.decide(responses).reason
