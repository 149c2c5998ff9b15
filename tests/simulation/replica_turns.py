"""Pods under `kv exec --restart` in virtual time, with the real `Fallback`, `TurnTaker`, table of reports and rule.

The figures of a `Service` come from what the programs do, and not from their reports.
"""

import collections
import math

from coordinator.keys import followers
from tiercast.api import readers
from tiercast_core.propagation.keys import reader_table, turn_grants
from tiercast_core.settings import settings_fallback, settings_turns

Values = collections.namedtuple("Values", "variables digest keys", defaults=[{}])  # noqa: PYI024 tests have no annotations
TICK_S, START_S, TIMEOUT_S = 0.5, 8.0, 20.0
KINDS = {  # the times after the start at which the program becomes ready, and exits
    "good": (START_S, math.inf),
    "exits": (math.inf, 2.0),
    "hangs": (math.inf, math.inf),
    "exits_soon": (START_S, START_S + 5),
    "exits_late": (START_S, START_S + 40),
}


class Pod:
    def __init__(self, service, name, saved, host):
        self.service, self.name, self.host, self.number, self.stop_at = service, name, host or name, 0, math.inf
        self.is_joining = service.canary_s > 0
        """During a staged change, a pod starts with the previous values."""
        self.fallback = settings_fallback.Fallback(saved, TIMEOUT_S)
        self.taker = settings_turns.TurnTaker(self.fallback, "shop", name if service.commands_differ else "")
        self.is_connected, self.is_in_turn, self.report_at, self.summary = True, False, 0.0, None
        self.fallback.on_values(service.good if self.is_joining else service.newest, service.now)
        self.start()

    @property
    def serves(self):
        return self.ready_at <= self.service.now < self.exit_at

    def start(self):
        now = self.service.now
        ready_s, exit_s = KINDS[self.fallback.start(now).variables["KIND"]]
        self.ready_at, self.exit_at = now + ready_s, now + exit_s
        self.taker.observe(now, is_serving=False)

    def tick(self):
        fallback, now = self.fallback, self.service.now
        if self.stop_at < math.inf:
            self.drain(now)
            return
        self.is_joining = self.is_joining and not fallback.is_ready
        if self.is_connected and not self.is_joining and fallback.newest is not self.service.newest:
            fallback.on_values(self.service.newest, now)
        if self.serves:
            fallback.on_ready(now)
            self.is_in_turn = False
        step = fallback.advance(now)
        self.taker.observe(now, is_serving=self.serves)
        if now >= self.exit_at or step is settings_fallback.Step.ABANDON:
            fallback.on_failure("failed", now)
            self.start()
        elif step is None:
            self.taker.withdraw()
        elif self.taker.ask(now, is_down=False).is_granted:
            if self.serves:
                self.service.on_planned_stop(self)
            self.stop_at = now + self.service.stop_delay_s
            self.drain(now)
        self.report_if_due(now)

    def drain(self, now):
        self.taker.observe(now, is_serving=False)
        if now >= self.stop_at:
            self.stop_at = math.inf
            self.fallback.on_stop(now)
            self.start()
        self.report_if_due(now)

    def report_if_due(self, now):
        if self.is_connected and (now >= self.report_at or self.summary != self.taker.summarize(now)):
            self.report(now)

    def report(self, now, *, is_closed=False, end=""):
        turn, self.summary, self.number = self.taker.describe(now), self.taker.summarize(now), self.number + 1
        service, in_use = self.service, self.fallback.in_use
        revision = 0 if in_use is None else service.revision if in_use is service.newest else 1
        ack = readers.Ack(
            prefix="/kv/shop/", id=self.name, host=self.host, number=self.number, turn=turn, closed=is_closed,
            revision=revision, end=end,
        )  # fmt: skip
        service.table.report("shop", ack, now)
        acked = turn_grants.answer(
            service.table, "shop", ack, now, is_collecting=now < service.collected_at, canary_s=service.canary_s
        )
        self.report_at = now + acked.next_s
        if service.lost_responses:
            service.lost_responses -= 1
        else:
            self.taker.on_decision(turn, acked.turn)


class Service:
    def __init__(self, size, *, commands_differ=False, stop_delay_s=0.0):
        self.commands_differ, self.canary_s, self.stop_delay_s = commands_differ, 0.0, stop_delay_s
        self.now, self.collected_at, self.table, self.lost_responses = 0.0, 0.0, reader_table.Table(), 0
        self.good = self.newest = Values({"KIND": "good"}, "0")
        self.revision = 2
        self.pods, self.added, self.stopped_for = [], 0, collections.defaultdict(set)
        for _ in range(size):
            self.add_pod()
        self.fewest_serving, self.most_in_turn = size, 0
        self.wait(70)
        self.fewest_serving = size

    def add_pod(self, *, has_cache=True, host=""):
        self.added += 1
        self.pods.append(Pod(self, f"pod{self.added}", self.good if has_cache else None, host))
        return self.pods[-1]

    def change(self, kind):
        number = str(int(self.newest.digest) + 1)
        self.write(Values({"KIND": kind, "NUMBER": number}, number))

    def write(self, values):
        self.newest, self.revision = values, self.revision + 1

    def find_confirming_pods(self):
        """Return the pods that `--wait` would count as using the newest values."""
        found = self.table.find({"/kv/shop/": reader_table.FolderSummary(self.revision, self.revision, 0)}, self.now)
        names = {one.entry.ack.id for one in found if one.state == readers.CURRENT}
        return [pod for pod in self.pods if pod.name in names]

    def fail_over(self):
        """The pods find the new leader at different times."""
        self.table, self.collected_at = reader_table.Table(), self.now + followers.COLLECTING_S
        for index, pod in enumerate(self.pods):
            pod.report_at = self.now + index * 7 % readers.REPORT_S

    def remove_pod(self, pod, *, is_killed, has_finished=False):
        self.pods.remove(pod)
        if not is_killed:
            end = readers.FINISHED if has_finished else readers.STOPPED * pod.fallback.is_ready
            if has_finished:
                pod.fallback.on_finished(self.now)
            pod.taker.observe(self.now, is_serving=False)
            pod.report(self.now, is_closed=True, end=end)

    def on_planned_stop(self, pod):
        pod.is_in_turn = True
        self.stopped_for[pod.fallback.newest.digest].add(pod.name)
        self.most_in_turn = max(self.most_in_turn, sum(one.is_in_turn for one in self.pods))

    def wait(self, duration_s):
        for _ in range(round(duration_s / TICK_S)):
            self.now += TICK_S
            for pod in self.pods:
                pod.tick()
            self.fewest_serving = min(self.fewest_serving, sum(pod.serves for pod in self.pods))

    @property
    def is_converged(self):
        return all(pod.serves and pod.fallback.in_use == self.newest for pod in self.pods)
