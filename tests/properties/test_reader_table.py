"""The invariants of the table of programs, against a model that remembers the keys of every revision."""

import hypothesis
from hypothesis import stateful
from hypothesis import strategies as st

from coordinator.store import port
from tiercast.api import readers
from tiercast_core.propagation.keys import reader_table

FOLDER, LIMIT = "/kv/shop/", 3
ACCOUNTS, IDS = st.sampled_from(("ann", "bob")), st.sampled_from("abcde")
LEASE = 0x1F


class Programs(stateful.RuleBasedStateMachine):
    def __init__(self):
        super().__init__()
        self.table, self.now, self.number = reader_table.Table(LIMIT), 0.0, 0
        self.keys = {}
        self.settings = [None, {}]
        """The settings at each revision, as the revision of each name."""
        self.sent = []
        self.last = {}
        """The last report of each program since the failover, with its time."""

    @stateful.rule(name=st.sampled_from(("a", "b", "c", f"queue/{LEASE:x}")), deletes=st.booleans())
    def write(self, name, deletes):
        revision = len(self.settings)
        self.keys.pop(name, None)
        if not deletes:
            self.keys[name] = port.KeyValue((FOLDER + name).encode(), b"", revision, revision, 1, LEASE * (name > "b"))
        self.settings.append({name: item.mod_revision for name, item in self.keys.items() if "/" not in name})

    @stateful.rule(account=ACCOUNTS, reader=IDS, lag=st.integers(0, 3), outcome=st.sampled_from("aarc"))
    def report(self, account, reader, lag, outcome):
        read, self.number = max(1, len(self.settings) - 1 - lag), self.number + 1
        ack = readers.Ack(
            prefix=FOLDER, id=reader, number=self.number, keys=len(self.settings[read]), closed=outcome == "c",
            revision=1 if outcome == "r" else read, rejected=read if outcome == "r" else 0,
        )  # fmt: skip
        others = {key: one for key, one in self.entries().items() if key[0] != account}
        key = self.table.report(account, ack, self.now)
        assert all(self.entries()[key] is one for key, one in others.items())
        self.last[key] = ack, self.now
        self.sent.append((key, ack))

    @stateful.precondition(lambda self: self.sent)
    @stateful.rule(data=st.data())
    def deliver_an_overtaken_report(self, data):
        key, ack = data.draw(st.sampled_from(self.sent))
        if key in self.entries() and ack.number < self.last[key][0].number:
            before = self.entries()[key]
            self.table.report(key[0], ack, self.now)
            assert self.entries()[key] == before

    @stateful.rule(seconds=st.sampled_from((1.0, 20.0, 44.0, 600.0)))
    def wait(self, seconds):
        self.now += seconds
        self.table.expire(self.now)

    @stateful.rule()
    def fail_over(self):
        self.table, self.last, self.sent = reader_table.Table(LIMIT), {}, []

    def entries(self):
        return dict(self.table.by_folder.get(FOLDER, {}))

    @stateful.invariant()
    def every_running_program_has_its_true_state(self):
        folder = reader_table.summarize(self.keys.values(), len(self.settings) - 1)
        for key, (ack, sent_at) in self.last.items():
            entry = self.entries().get(key)
            if ack.closed:
                assert entry is None
            elif self.now - sent_at >= reader_table.SILENT_S:
                assert entry is None or entry.state(folder, self.now) == "silent"
            elif entry is None:
                assert self.table.has_overflow(FOLDER)
            elif self.settings[ack.rejected or ack.revision] != self.settings[-1]:
                assert entry.state(folder, self.now) == "waiting"
            else:
                assert entry.state(folder, self.now) == ("rejected" if ack.rejected else "current")

    @stateful.invariant()
    def no_account_exceeds_its_limit(self):
        assert all(sum(key[0] == account for key in self.entries()) <= LIMIT for account in ("ann", "bob"))


TestPrograms = Programs.TestCase
TestPrograms.settings = hypothesis.settings(max_examples=60, stateful_step_count=40, deadline=None)
