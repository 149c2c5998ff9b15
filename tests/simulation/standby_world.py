"""A site with replicated programs, in virtual time, run by the shipped state machines for standbys.

The coordinator, the voters, the role host's decisions and the planner of moves are the real ones. The network, the
kernel and the program are modelled. The program acknowledges one write per second before it replicates that write, and,
like redis, it keeps calling itself synced for a minute after its connection has gone silent.
"""

import functools
import itertools
import math
import random

from msgspec.structs import replace

from nodeagent.roles.programs import mode_tracker
from nodeagent.supervision import active_state
from nodeagent.supervision.active_state import Mode, ModeGrant
from tests.support import builders
from tiercast_core.document import expansion, leases, standby
from tiercast_core.document.migration import kinds, stateful
from tiercast_core.propagation.failover import (
    coordinating,
    copies,
    electorate,
    holders,
    placements,
    records,
    site,
    succession,
    voting,
)
from tiercast_core.propagation.protocol import activity

MIC = records.COORDINATOR
STOP_S, LEASE_S = 5.0, 15.0
SLOW_STOP_S = 10.0
"""How long the program waits for a silent standby before it exits."""
RECOVERY_S = 60.0
"""The longest time without an active instance while a majority and a synced instance are up."""
UNPLANNED = {holders.FAILOVER, holders.CRASH, holders.FORCED, holders.REMOVAL}


class ViolationError(AssertionError):
    """An invariant does not hold."""


@functools.cache
def document(servers, places, *, position, stop_s=STOP_S):
    """`places` has the server of each role. A single role has `standby_on`, whose server follows its own. A role
    whose place is None does not exist.
    """
    plain = builders.written(builders.document())
    plain["servers"] |= {name: {"interfaces": {"lan": f"10.2.0.1{name[1]}"}} for name in servers}
    north = {name: [] for name in servers} | {"n1": ["icn1", "web1"]}
    params = {
        "command": ["a"],
        "standby": ["b"],
        "synced": ["d"],
        "lease": f"{stop_s + LEASE_S - STOP_S:g}s",
        "stop": {"timeout": f"{stop_s:g}s"},
        **({"position": ["c"]} if position else {}),
    }
    for order, place in enumerate(places, 1):
        if place is None:
            continue
        role = {"type": "process", "group": "g", "order": order, "params": params}
        if len(places) == 1:
            role = {"type": "process", "params": {**params, "standby_on": place[1]}}
        plain["roles"][f"r{order}"] = role
        north[place[0]].append(f"r{order}")
    plain["structure"]["north"] = north
    return builders.document(**plain)


class Program:
    """One instance with its role host. `data` has one bit for each write."""

    DISK = ("data", "marker", "was_active", "data_marker", "has_run", "planned")
    """What the state directory holds. `marker` is the fencing number of an interrupted run."""

    def __init__(self, server, role):
        self.server, self.instance = server, standby.Instance(server.name, role)
        self.grant, self.data, self.marker, self.was_active = None, 0, None, False
        self.data_marker, self.has_run, self.planned = standby.Marker(), False, None
        self.is_stale = False
        """Whether the disk has been wiped or restored, and has not been synced since."""
        self.is_damaged = self.must_stop = False
        self.restart_host()

    def image(self):
        return {name: getattr(self, name) for name in self.DISK}

    def restore(self, image=None):
        """Replace the state directory with an image, or wipe it."""
        vars(self).update(image or Program(self.server, self.instance.role).image())
        self.is_stale, self.is_damaged = True, False
        self.restart_host()

    def restart_host(self):
        self.modes = mode_tracker.ModeTracker(mode_tracker.STOPPED, self.server.boot_id, self.marker)
        self.stops_at, self.synced_at, self.connected_at = None, None, -math.inf
        self.stop_problem = "" if self.marker is None else active_state.INTERRUPTED
        self.marking, self.must_stop = copies.MarkerScheduler(), False

    @property
    def is_active(self):
        return self.modes.present == mode_tracker.ACTIVE

    def host(self, world):
        """Run one periodic check of the role host."""
        placed = self.server.roles.get(self.instance.role)
        self.modes.set_grant(self.grant)
        wanted = mode_tracker.STOPPED
        self.must_stop = self.must_stop and self.modes.present != mode_tracker.STOPPED
        if placed is not None and not self.must_stop and not self.server.is_leaving:
            stop_s = leases.seconds(placed.params["stop"]["timeout"], STOP_S)
            wanted = self.modes.desired_mode(world.now, stop_s, has_rivals=bool(placed.lease))
        required = None if self.grant is None else self.grant.marker
        if (
            wanted == mode_tracker.ACTIVE
            and not self.is_active
            and required
            and not self.data_marker.continues(required)
        ):
            wanted = mode_tracker.STOPPED
        if self.is_active and (wanted != mode_tracker.ACTIVE or self.stops_at is not None):
            self._stop(world)
        elif self.is_active and self.is_damaged:
            self.crash(loses_data=False)
        elif wanted != self.modes.present:
            self.modes.enter(wanted)
            self.synced_at, self.connected_at, self.stop_problem = None, -math.inf, ""
            self.was_active, self.marker = (
                wanted == mode_tracker.ACTIVE or (self.was_active and wanted == mode_tracker.STOPPED),
                None,
            )
            if wanted != mode_tracker.STOPPED:
                self.has_run, self.planned = True, self.planned if self.is_damaged else None
            if wanted == mode_tracker.ACTIVE:
                self.marker = 0 if self.grant is None else self.grant.fence
                if not self.is_damaged:
                    world.activated(self)

    def _stop(self, world):
        followers = [one for one in world.programs() if one.modes.present.active == self.server.address]
        if self.stops_at is None:
            is_slow = any(one.calls_itself_synced(world) and not world.replicates(self, one) for one in followers)
            patience_s = STOP_S + mode_tracker.HANDOVER_GRACE_S if self.modes.in_handover else STOP_S
            self.stops_at = world.now + min(SLOW_STOP_S if is_slow else 1.0, patience_s)
            # Some programs exit promptly whether or not their standby has everything. Only `position` reveals that.
            self.stops_at = world.now + 1.0 if world.position else self.stops_at
            self.stop_problem = "too slow" if self.stops_at > world.now + STOP_S else ""
            self._flush(world, followers)
        if world.now >= min(self.stops_at, self.modes.lease_s - mode_tracker.MARGIN_S):
            self.stops_at, self.marker = None, None
            if self.must_stop or self.server.is_leaving or self.instance.role not in self.server.roles:
                self.planned = (self.stop_problem, self.data.bit_length() if world.position else None)
            self.modes.enter(mode_tracker.STOPPED)

    def _flush(self, world, followers):
        for one in followers:
            if world.replicates(self, one) and not self.is_damaged:
                one.data, one.is_stale = self.data, False
            elif not world.position and not self.stop_problem:
                self.stop_problem = "too slow" if one.calls_itself_synced(world) else ""

    def calls_itself_synced(self, world):
        return world.now - self.connected_at < 60.0

    def crash(self, *, loses_data):
        self.data = 0 if loses_data else self.data
        if self.stops_at is not None or self.modes.record_crash():
            self.stops_at, self.stop_problem = None, "it crashed"
            self.modes.enter(mode_tracker.STOPPED)

    def report(self, world):
        present = self.modes.present
        problem, position = self.planned or (
            self.stop_problem,
            self.data.bit_length() if world.position else None,
        )
        return activity.InstanceReport(
            self.instance.role,
            activity.UNKNOWN if self.stops_at is not None else present.mode.value,
            -1.0 if self.synced_at is None else world.now - self.synced_at,
            "",
            self.modes.has_crashed and present == mode_tracker.STOPPED,
            problem,
            position,
            self.was_active,
            present.active,
        )

    def inspected(self, world, record):
        """What the agent reports, after it has marked the data."""
        placed, server = self.server.roles.get(self.instance.role), self.server
        reported = replace(
            self.report(world), marker=self.data_marker, has_run=self.has_run, planned=self.planned is not None,
            starting=self.is_active and self.is_damaged, failing=self.modes.keeps_crashing and self.is_damaged,
        )  # fmt: skip
        reported = placements.with_revision(reported, record.name, placed, server.revision)
        if (marker := self.marking.due(record, self.instance, reported, world.now)) is not None:
            self.data_marker = marker if marker.id else standby.Marker(f"{self.instance} {world.now}", 1)
        return replace(reported, marker=self.data_marker)


class Server:
    """One server with its agent."""

    def __init__(self, name):
        self.name, self.address = name, f"10.2.0.1{name[1]}"
        self.up, self.paused, self.run, self.boot_id = True, False, 1, "1"
        self.intent = succession.NO_INTENT
        self.roles, self.programs, self.participants = {}, {}, {}
        self.id, self.revision, self.site = name, 0, site.Site()
        self.is_leaving = self.is_held = False
        """Whether the server is stopping, and whether it keeps its revision."""

    def follow(self, world):
        """Run the active revision. A role whose `stop.timeout` changes is restarted."""
        if self.revision == world.revision:
            return
        roles = {one.name: one for one in world.expanded.by_server[self.name] if "standby" in one.params}
        for name, placed in roles.items():
            old = self.roles.get(name, placed)
            self.program(name).must_stop |= old.params["stop"] != placed.params["stop"]
        self.roles, self.revision = roles, world.revision
        self.site = site.Site("north", {name: one.address for name, one in world.servers.items()}, world.groups)

    def invited(self, world, name):
        group, known = self.site.contests.get(name), self.participants.get(name)
        if group is None or (known and known.record.instances):
            return
        if not any(self.program(one.role).grant for one in group.instances if one.server == self.name):
            vote = records.Vote(site.provisional_record(group, known and known.record))
            self.participants[name] = voting.Participant(self.name, self.run, vote, world.now)

    def receive(self, name, sender, report, now):
        self.participants[name].receive(sender, report, now)

    def report(self, name, now):
        return self.participants[name].report(now)

    @property
    def acts(self):
        return self.up and not self.paused

    def restart_agent(self, now):
        self.run, self.intent = self.run + 1, succession.NO_INTENT
        self.participants = {
            name: voting.Participant(self.name, self.run, one.vote, now) for name, one in self.participants.items()
        }

    def program(self, role):
        if role not in self.programs:
            self.programs[role] = Program(self, role)
        return self.programs[role]

    def grant(self, order):
        until_s = 0.0 if math.isinf(order.until_s) else order.until_s
        grant = ModeGrant(
            Mode(order.mode), order.follows, until_s, self.boot_id, order.fence, order.handover, order.spare,
            order.marker, order.lease_s,
        )  # fmt: skip
        self.program(order.role).grant = grant

    def advance(self, world):
        for name, group in self.site.contests.items():
            if any(one.server == self.name for one in group.instances):
                self.invited(world, name)
        for participant in self.participants.values():
            participant.identities = {**participant.identities, self.name: self.id}
            participant.is_leaving = self.is_leaving
            site.tick(participant, self.site, self.intent, world.now)
            orders = participant.orders(world.now)
            for order in orders.items:
                self.grant(order)
            programs = [self.program(one.role) for one in participant.local_instances()]
            participant.observe(orders, tuple(one.inspected(world, participant.record) for one in programs), world.now)

    def answer(self, world, sent):
        """Respond to the coordinator."""
        for report in sent:
            record = report.vote.record
            if record.name not in self.participants:
                self.participants[record.name] = voting.Participant(
                    self.name, self.run, records.Vote(record), world.now
                )
            self.receive(record.name, MIC, report, world.now)
        self.advance(world)
        return records.decode(records.encode(tuple(self.report(one.vote.record.name, world.now) for one in sent)))


class World:
    """The site, the coordinator, the network between them, and the invariants."""

    kernel_enforces = True

    def __init__(self, servers, places, *, position=False, seed=0):
        self.now, self.position, self.rng = 1000.0, position, random.Random(seed)
        self.servers = {name: Server(name) for name in servers}
        self.places = places
        self.goal = document(servers, places, position=position)
        self.stranded, self.revoked = frozenset(), set()
        self.stop_s, self.revision, self.expanded, self.maintenance = STOP_S, 0, None, set()
        self._activate(self.goal)
        self.mic_up, self.mic_run = True, 1
        self.mic = coordinating.Coordinator(1, {}, self.now)
        self.requests, self.retries = {}, set()
        self.cuts, self.replication_cuts = set(), set()
        """Pairs of participants without any connection, and pairs of servers without replication."""
        self.loss, self.delayed = 0.0, []
        self.writes = self.required = self.floor = self.fence = self.switchovers = 0
        self.last_active, self.synced_for_certain = None, set()
        self.faulty_at = self.changed_at = self.active_at = self.now
        self.is_exempt = self.was_stopped = False

    # --- the network ------------------------------------------------------------------------------------------------

    def connected(self, one, other):
        return not self.cuts or frozenset((one, other)) not in self.cuts

    def replicates(self, source, target):
        pair = frozenset((source.server.name, target.server.name))
        return target.server.up and pair not in self.cuts and pair not in self.replication_cuts

    def partition(self, side):
        rest = {MIC, *self.servers} - set(side)
        self.cuts |= {frozenset(pair) for pair in itertools.product(side, rest)}

    def _arrives(self, deliver):
        if self.loss and self.rng.random() < self.loss:
            if self.rng.random() < 0.5:
                self.delayed.append((self.now + self.rng.randint(1, 30), deliver))
            return False
        deliver()
        return True

    def _deliver(self, sender, receiver, name, report):
        participant = receiver.participants.get(name)
        contacts = () if participant is None or not receiver.acts else participant.record.settings.contacts
        if any((contact.server, contact.server_id) == sender for contact in contacts):
            receiver.receive(name, sender[0], report, self.now)

    def _discover(self, server, name):
        """Poll the servers whose ids the record lacks."""
        own = server.participants[name]
        for contact in list(site.unidentified_contacts(own, server.site, self.now)):
            other = self.servers[contact.server]
            if other.acts and self.connected(server.name, other.name):
                other.invited(self, name)
                if name in other.participants:
                    own.identities = {**own.identities, other.name: other.id}
                    own.receive(other.name, other.report(name, self.now), self.now)

    def _gossip(self):
        for server in self.servers.values():
            if not server.acts:
                continue
            server.advance(self)
            for name, own in server.participants.items():
                self._discover(server, name)
                report = server.report(name, self.now)
                for contact in own.record.settings.contacts if own.local_instances() else ():
                    other = self.servers[contact.server]
                    if other is server or not other.acts or not self.connected(server.name, other.name):
                        continue
                    if other.id != contact.server_id:
                        continue
                    other.invited(self, name)
                    request = functools.partial(self._deliver, (server.name, server.id), other, name, report)
                    if self._arrives(request) and name in other.participants:
                        sender, response = (other.name, other.id), other.report(name, self.now)
                        self._arrives(functools.partial(self._deliver, sender, server, name, response))

    # --- the coordinator --------------------------------------------------------------------------------------------

    def _activate(self, active):
        previous, self.expanded, self.revision = self.expanded, expansion.expand(active), self.revision + 1
        self.groups = standby.groups(self.expanded)
        self.announced = {
            name: one if previous is None else standby.with_previous_instances(one, previous)
            for name, one in self.groups.items()
        }

    def is_linked(self, server):
        return self.mic_up and server.acts and self.connected(MIC, server.name)

    def restart_mic(self):
        self.mic_up, self.mic_run, self.requests = True, self.mic_run + 1, {}
        self.mic = coordinating.Coordinator(self.mic_run, self.mic.votes, self.now)

    def _coordinate(self):
        contacts = {
            name: records.Contact(name, one.id, one.address)
            for name, one in self.servers.items()
            if name not in self.revoked
        }
        fleet = electorate.Fleet(contacts, {"north": tuple(self.servers)}, self.mic.responded, self.maintenance)
        requests = {name: request for name, (request, until) in self.requests.items() if until > self.now}
        groups = dict(self.announced)
        for name, one in self.mic.participants.items():
            holder = None if name in groups else one.record.holder
            if holder is not None and (
                left := standby.remaining_group(self.expanded, name, holder.role, one.record.instances)
            ):
                groups[name] = left
        self.mic.tick(groups, fleet, requests, self.retries, self.now)
        self.retries = {name for name in self.retries if self.mic.participants[name].record.failure}
        for name, server in self.servers.items():
            if not self.is_linked(server):
                continue
            if not server.is_held:
                server.follow(self)
            if name in self.mic.sets_of and (not self.loss or self.rng.random() >= self.loss):
                message = self.mic.reports_for(name, self.now)
                answer = server.answer(self, message)
                if not self.loss or self.rng.random() >= self.loss:
                    self.mic.receive(name, message, answer, self.now)

    def states(self):
        """What the coordinator shows for each instance."""
        views = ((one.record, one.view(self.now)) for one in self.mic.participants.values())
        return {
            instance: state
            for record, view in views
            for instance, state in succession.displayed_states(record, view).items()
        }

    def _migrate(self):
        facts = {stateful.state_key(one.role, one.server): state for one, state in self.states().items()}
        absent = frozenset(name for name, one in self.servers.items() if not self.is_linked(one))
        observed = kinds.ObservedState({}, (), absent, stranded=self.stranded, facts=facts)
        proposal = stateful.propose(kinds.PlanInput(self.expanded, expansion.expand(self.goal), observed), self.goal)
        skips_steps = proposal.document == self.goal and not proposal.notes  # rule D4 rejects that
        is_new = proposal.document != self.expanded.document
        if all(gate.is_met for gate in proposal.gates) and not skips_steps and is_new:
            self._activate(proposal.document)

    @property
    def is_moving(self):
        return self.expanded.document != self.goal

    @property
    def has_record(self):
        return bool(self.mic.participants) or any(one.participants for one in self.servers.values())

    @property
    def record(self) -> records.Record:
        """The newest record that anyone has learned."""
        known = [
            *self.mic.participants.values(),
            *(one for s in self.servers.values() for one in s.participants.values()),
        ]
        return max((one.record for one in known), key=lambda record: record.version)

    # --- time -------------------------------------------------------------------------------------------------------

    def programs(self):
        return [one for server in self.servers.values() for one in server.programs.values()]

    def active(self):
        return next((one for one in self.programs() if one.is_active and not one.is_damaged), None)

    def run(self, seconds):
        for _ in range(seconds):
            self._step()

    def _step(self):
        self.now += 1.0
        for _due, deliver in [item for item in self.delayed if item[0] == self.now]:
            deliver()
        for round_ in range(3):  # participants exchange reports faster while they decide
            if self.mic_up and (self.now % 2 or self._is_deciding()):
                self._coordinate()
            self._gossip()
            self._host()
            if round_ < 2 and not self._is_deciding():
                break
        if self.mic_up and self.now % 2 and self.is_moving:
            self._migrate()
        self._serve()
        for server in self.servers.values():
            if server.is_leaving and server.acts and self._has_left(server):
                self.power(server.name, on=False)
        if self.cuts or self.loss or not self.mic_up or not all(one.acts for one in self.servers.values()):
            self.faulty_at = self.now
        if self.now - max(self.active_at, self.changed_at) == RECOVERY_S and not self.loss:
            self._check_availability()

    def _has_left(self, server):
        if any(one.modes.present != mode_tracker.STOPPED for one in server.programs.values()):
            return False
        may_exit = all(site.may_exit(one, self.now) for one in server.participants.values())
        return may_exit or self.now >= server.is_leaving + STOP_S + 14.0

    def _is_deciding(self):
        known = [one for server in self.servers.values() if server.acts for one in server.participants.values()]
        return any(one.vote.promised != records.NO_BALLOT for one in (*known, *self.mic.participants.values()))

    def _host(self):
        for program in self.programs():
            if program.server.acts:
                program.host(self)
            elif program.is_active and self.kernel_enforces and self.now >= program.modes.lease_s:
                program.restart_host()

    def _serve(self):
        programs, active = self.programs(), self.active()
        for program in programs:
            if program.modes.present.mode is Mode.STANDBY:
                self._replicate(program, programs)
        if active is not None and active.stops_at is None:
            active.data |= 1 << self.writes
            self.writes, self.required, self.active_at = self.writes + 1, active.data, self.now
            if self.now - self.faulty_at > 20.0 and self.now - self.changed_at > 20.0:
                self.synced_for_certain = {one.instance for one in programs if one.connected_at == self.now}
            elif self.now - self.changed_at > 5.0:
                self.synced_for_certain = set()

    def _replicate(self, program, programs):
        sources = (one for one in programs if one.server.address == program.modes.present.active)
        source = next((one for one in sources if one.is_active and not one.is_damaged), None)
        followed = next(one for one in self.servers.values() if one.address == program.modes.present.active)
        pair = frozenset((followed.name, program.server.name))
        if source is not None and self.replicates(source, program):
            program.data, program.connected_at = source.data, self.now
            program.is_stale = program.is_damaged = False
        elif followed.up and pair not in self.cuts and pair not in self.replication_cuts:
            program.connected_at = -math.inf  # the connection was closed
        if program.server.acts and program.calls_itself_synced(self):
            program.synced_at = self.now

    # --- the invariants ---------------------------------------------------------------------------------------------

    def activated(self, program):
        """Check that the instance is the only active one, and that it has what a planned operation must keep."""
        for other in self.programs():
            if other is not program and other.is_active:
                raise ViolationError(f"two active instances: {other.instance} and {program.instance}")
        cause, last = self.record.cause if self.has_record else "", self.last_active
        if program.is_stale and self.writes and cause != holders.FORCED:
            raise ViolationError(f"{program.instance} became active by {cause} without its data")
        program.is_stale = False
        is_unplanned = self.is_exempt or (cause in UNPLANNED and self.faulty_at >= self.active_at - LEASE_S)
        if (self.floor | (0 if is_unplanned else self.required)) & ~program.data:
            raise ViolationError(f"acknowledged writes are lost: {program.instance} became active by {cause}")
        if cause == holders.HANDOVER and last is not None and last.role != program.instance.role and not is_unplanned:
            self.switchovers -= 1
            if self.switchovers < 0:
                raise ViolationError(f"a switchover to {program.instance} that nobody has requested")
        fence = 0 if program.grant is None else program.grant.fence
        if fence and (fence < self.fence or (fence == self.fence and program.instance != last)):
            raise ViolationError(f"the fencing number {fence} of {program.instance} has not risen")
        self.fence, self.required, self.floor = max(fence, self.fence), program.data, 0
        self.changed_at = self.now
        self.last_active, self.is_exempt, self.synced_for_certain = program.instance, False, set()
        self.was_stopped = False

    def _check_availability(self):
        record = self.record
        voters, up = record.settings.voters, {name for name, one in self.servers.items() if one.acts}
        up |= {MIC} if self.mic_up else set()
        known = {name: one.participants.get(record.name) for name, one in (*self.servers.items(), (MIC, self.mic))}
        informed = {name for name, one in known.items() if one is not None and one.record.terms == record.terms}
        may_fail_over = math.inf not in {record.settings.lease_s, record.former_lease_s}
        for instance in {
            record.holder,
            *((*record.synced, *self.synced_for_certain) if may_fail_over else ()),
        }:
            if record.member(instance) is None or instance.role not in self.servers[instance.server].roles:
                continue
            program = self.servers[instance.server].program(instance.role)
            if (
                program.is_stale
                or program.is_damaged
                or (instance not in {record.holder, *record.synced} and self.was_stopped)
                or (instance != record.holder and self._has_seen_stop(known))
            ):
                continue
            for majority in itertools.combinations(voters, len(voters) // 2 + 1):
                together = {instance.server, *majority}
                if not together & informed:
                    continue  # these servers were cut off before they learned that they had become the voters
                if together <= up and all(self.connected(*pair) for pair in itertools.combinations(together, 2)):
                    raise ViolationError(f"no active instance although {sorted(together)} and {instance} are up")

    def _has_seen_stop(self, known):
        """Return whether the server of an instance knows that the holder's server was stopped on request."""
        record = self.record
        witnesses = filter(None, (known[one.server] for one in record.instances))
        return any(record.holder.server in one.departing_servers for one in witnesses)

    # --- what administrators do -------------------------------------------------------------------------------------

    def request(self, to, *, force=False):
        record = next(iter(self.mic.participants.values())).record
        self.requests[record.name] = (succession.Request(to, record.fence, force), self.now + 90.0)
        self.switchovers += 1

    def promote(self, to):
        server = self.servers[to.server]
        fence = next(iter(server.participants.values())).record.fence
        server.intent = succession.Intent(request=succession.Request(to, fence, force=True))

    def apply(self, active):
        """Activate a document in one step."""
        self.goal = active
        self._activate(active)

    def move(self, places):
        self.places = places
        self.goal = document(tuple(self.servers), places, position=self.position, stop_s=self.stop_s)

    def change(self, places=None, stop_s=None):
        """Add or remove roles, or change `stop.timeout` together with the lease."""
        self.stop_s = stop_s or self.stop_s
        self.move(places or self.places)
        self._activate(self.goal)

    def stop(self, name):
        """Run `tiercast server stop`."""
        if self.servers[name].acts and not self.servers[name].is_leaving:
            self.servers[name].is_leaving, self.was_stopped = self.now, True

    def replace(self, name):
        """Expel a server, and let an empty machine join under the same name."""
        old, new = self.servers[name], Server(name)
        new.id, new.boot_id, self.faulty_at = f"{name} {self.now}", str(self.now), self.now
        for role in old.programs:
            new.program(role).restore()
        self.servers[name] = new

    def power(self, name, *, on):
        server = self.servers[name]
        if on != server.up:
            self.faulty_at = self.now
            server.up, server.paused, server.boot_id = on, False, str(self.now)
            server.is_leaving = False
            server.restart_agent(self.now)
            for program in server.programs.values():
                program.restart_host()

    def heal(self):
        self.cuts, self.replication_cuts, self.loss = set(), set(), 0.0
        for name, server in self.servers.items():
            server.paused = server.is_held = False
            if server.is_leaving:
                server.is_leaving = False  # its agent is restarted before it has exited
                server.restart_agent(self.now)
            self.power(name, on=True)
        if not self.mic_up:
            self.restart_mic()
