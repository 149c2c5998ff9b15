"""Compares the store's state machine with a plain model, because members of different versions must not diverge."""

import collections
import operator

from hypothesis import given, settings
from hypothesis import strategies as st

from coordinator.store import commands, mvcc, port

LEASES = st.integers(0, 3)
FILLERS = [b"/m/%03d" % number for number in range(80)]  # enough for several leaves
KEYS = st.sampled_from([b"/a", b"/a\0", b"/a/1", b"/m/031", b"/m/032", b"/m/0325", b"/z"])
ENDS = st.one_of(st.just(b""), KEYS)
VALUES = st.sampled_from([b"", b"1", b"22"])
PUTS = st.builds(commands.Put, KEYS, VALUES, LEASES)
OPERATIONS = st.one_of(
    PUTS,
    st.builds(commands.Delete, KEYS),
    st.builds(commands.Delete, KEYS, ENDS),
    st.builds(commands.Range, KEYS, ENDS, st.integers(0, 2)),
)
COMPARES = st.builds(
    commands.Compare,
    KEYS,
    st.sampled_from(commands.Target),
    st.sampled_from(commands.Relation),
    st.one_of(st.integers(0, 4), VALUES),
)
BRANCHES = st.lists(OPERATIONS, max_size=3).map(tuple)
COMMANDS = st.one_of(
    st.builds(commands.Txn, st.just(()), st.tuples(PUTS)),
    st.builds(commands.Txn, st.just(()), BRANCHES),
    st.builds(commands.Txn, st.lists(COMPARES, max_size=2).map(tuple), BRANCHES, BRANCHES),
    st.builds(commands.LeaseRevoke, LEASES),
)
START = (
    *[commands.LeaseGrant(5.0)] * 3,
    commands.Txn(success=tuple(commands.Put(key, b"f", number % 4) for number, key in enumerate(FILLERS))),
)
RELATIONS = (operator.eq, operator.ne, operator.lt, operator.gt)


def covers(operation: commands.Delete | commands.Range, key: bytes) -> bool:
    return operation.key <= key < operation.end if operation.end else key == operation.key


class Model:
    """The keys in a dictionary. A rejection is represented by its code."""

    def __init__(self) -> None:
        self.items: dict[bytes, port.KeyValue] = {}
        self.leases: set[int] = set()
        self.revision = self.counter = 0
        self.events: list[port.Event] = []

    def apply(self, command: commands.Command) -> port.TxnResult | int | str:
        self.events = []
        if isinstance(command, commands.Txn):
            return self._commit(command)
        if isinstance(command, commands.LeaseGrant):
            self.counter += 1
            self.leases.add(self.counter)
            return self.counter
        assert isinstance(command, commands.LeaseRevoke)
        if command.lease not in self.leases:
            return "lease_gone"
        self.leases.remove(command.lease)
        self._delete([key for key, item in sorted(self.items.items()) if item.lease == command.lease])
        self.revision += bool(self.events)
        return 0

    def _commit(self, txn: commands.Txn) -> port.TxnResult | str:
        succeeded = all(map(self._holds, txn.compare))
        operations = txn.success if succeeded else txn.failure
        puts = [one for one in operations if isinstance(one, commands.Put)]
        for position, put in enumerate(puts):
            if put.key in [earlier.key for earlier in puts[:position]]:
                return "duplicate_key"
            if put.lease and put.lease not in self.leases:
                return "lease_gone"
        if any(covers(one, put.key) for one in operations if isinstance(one, commands.Delete) for put in puts):
            return "duplicate_key"
        responses = tuple(map(self._perform, operations))
        self.revision += bool(self.events)
        return port.TxnResult(succeeded, self.revision, responses)

    def _holds(self, compare: commands.Compare) -> bool:
        item = self.items.get(compare.key, port.KeyValue(b"", b"", 0, 0, 0))
        actual = (item.create_revision, item.mod_revision, item.version, item.value, item.lease)[compare.target]
        if type(actual) is not type(compare.operand) or (isinstance(actual, bytes) and not item.version):
            return False
        return bool(RELATIONS[compare.relation](actual, compare.operand))

    def _perform(self, operation: commands.Operation) -> port.Response:
        if isinstance(operation, commands.Put):
            key, revision = operation.key, self.revision + 1
            old = self.items.get(key, port.KeyValue(key, b"", revision, 0, 0))
            self.items[key] = port.KeyValue(
                key, operation.value, old.create_revision, revision, old.version + 1, operation.lease
            )
            self.events.append(port.Event(self.items[key]))
            return port.PutDone()
        found = [key for key in sorted(self.items) if covers(operation, key)]
        if isinstance(operation, commands.Delete):
            self._delete(found)
            return port.Deleted(len(found))
        shown = found[: operation.limit or None]
        return port.Ranged(tuple(self.items[key] for key in shown), shown != found)

    def _delete(self, keys: list[bytes]) -> None:
        for key in keys:
            del self.items[key]
            self.events.append(port.Event(port.KeyValue(key, b"", 0, self.revision + 1, 0), deleted=True))


def check_state(state: mvcc.State, revision: int, items: dict[bytes, port.KeyValue]) -> None:
    assert (state.revision, len(state.keys), list(state.keys.pairs())) == (
        revision,
        len(items),
        sorted(items.items()),
    )
    attached = sorted((mvcc.id_key(item.lease) + key, key) for key, item in items.items() if item.lease)
    assert (len(state.attached), list(state.attached.pairs())) == (len(attached), attached)
    sizes: collections.Counter[bytes] = collections.Counter()
    for key, item in items.items():
        sizes[mvcc.id_key(item.lease)] += len(key) + len(item.value)
    assert state.size_bytes == sizes.total()
    del sizes[mvcc.id_key(0)]
    assert dict(state.attached_bytes.pairs()) == sizes


@settings(max_examples=150, deadline=None)
@given(st.lists(COMMANDS, min_size=5, max_size=25))
def test_results_events_and_all_earlier_states_match_the_model(log: list[commands.Command]) -> None:
    state, model, versions = mvcc.State(), Model(), []
    for command in (*START, *log):
        state, result = mvcc.apply(state, command)
        expected = model.apply(command)
        if isinstance(result, mvcc.Rejected):
            assert result.code == expected
        else:
            assert (result.answer, list(result.events)) == (expected, model.events)
        versions.append((state, model.revision, dict(model.items)))
    for version in versions:
        check_state(*version)
