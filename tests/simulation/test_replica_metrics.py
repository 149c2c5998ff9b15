"""Replicas that take turns also compare their metrics, in virtual time."""

from tests.simulation import replica_turns
from tests.support import served_requests
from tiercast.api import readers, request_metrics
from tiercast_core.propagation.keys import live_turns, reader_table


class Pod(replica_turns.Pod):
    def start(self):
        super().start()
        self.counters = served_requests.Counters()

    def tick(self):
        now, is_new = self.service.now, self.fallback.running is not self.service.good
        reading = self.counters.serve(replica_turns.TICK_S, failing=self.service.failing(self, is_new))
        if now >= self.fallback.experiment.read_at:
            self.fallback.on_reading(reading, now, now)
        super().tick()


class Service(replica_turns.Service):
    """Has just got a staged change. `failing` gets a pod, and whether it runs with the change."""

    def __init__(self, size, failing):
        self.failing = lambda *_: 0.0
        super().__init__(size)
        self.failing, self.canary_s = failing, 60.0
        self.change("good")

    def add_pod(self):
        self.pods.append(Pod(self, name := f"pod{len(self.pods)}", self.good, name))

    @property
    def rejecting(self):
        return [pod.name for pod in self.pods if pod.fallback.rejection]


def test_failing_requests_cost_only_the_first_replica():
    service = Service(8, lambda _, is_new: 0.3 * is_new)
    service.wait(200)
    assert (len(service.stopped_for["1"]), len(service.rejecting), service.fewest_serving) == (1, 1, 7)


def test_a_lone_rejection_after_the_first_replica_stops_no_other_replica():
    service = Service(6, lambda *_: 0.0)
    service.wait(75)
    (second,) = (pod for pod in service.pods if pod.is_in_turn)
    service.failing = lambda pod, is_new: 0.3 * (is_new and pod is second)
    service.wait(205)
    assert service.rejecting == [second.name]
    assert len(service.find_confirming_pods()) == 5


def test_two_rejections_after_the_first_replica_stop_the_others():
    service = Service(6, lambda *_: 0.0)
    service.wait(30)
    (first,) = service.find_confirming_pods()
    service.failing = lambda pod, is_new: 0.3 * (is_new and pod is not first)
    service.wait(250)
    assert (len(service.stopped_for["1"]), len(service.rejecting)) == (3, 2)


def test_replicas_that_a_shared_outage_has_made_suspect_do_not_wait_for_each_other():
    service = Service(8, lambda pod, _: 1.0 * (160 < pod.service.now < 175))
    service.wait(110)
    assert sum(pod.fallback.experiment.is_suspect for pod in service.pods) > 1
    service.wait(400)
    assert (service.is_converged, service.rejecting) == (True, [])


def test_python_clients_wait_while_the_first_one_compares_its_metrics():
    table, queue = reader_table.Table(), live_turns.Queue(live_turns.Terms(2, 30.0))

    def report(name, now, **fields):
        return table.report("shop", readers.Ack(prefix="/kv/a/", id=name, **fields), now, name)

    def may_take(name, now):
        return queue.decide(table, report(name, now, revision=1, staged=2), now, is_collecting=False).is_granted

    assert may_take("first", 0)
    report("first", 1, revision=2)
    assert not may_take("second", 2)
    report("first", 20, revision=1, metrics=request_metrics.Summary(is_suspect=True))
    assert not may_take("second", 40)
    report("first", 50, revision=2)
    assert may_take("second", 80)
