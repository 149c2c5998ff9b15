"""Wraps one group member so that a test can send it individual messages.

The member is either our Raft core with its journal, or stock pysyncobj. Both keep their files in a real directory and
have no network: sent messages are recorded for inspection. Log indexes start at 1, as in our store. pysyncobj has one
entry of its own before them.

`python -m tests.contracts.machines SIDE DIRECTORY CANDIDATE TERM` requests one vote, prints the result and exits
without closing the member.
"""

import os
import pathlib
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, Protocol

import pysyncobj.transport

from coordinator.store import commands
from coordinator.store.backends.raft import core, log, messages
from coordinator.store.backends.raft.disk import files, journal, recovery
from tests.support import stock_group, stock_store, store_disk
from tiercast_core import names

OWN_NAME: Final = "m1"
THREE: Final = (OWN_NAME, "m2", "m3")
FIVE: Final = (*THREE, "m4", "m5")
CLUSTER: Final = names.ClusterId("c1")
LEADER_SILENCE_S: Final = 60.0  # time since the last message from a leader
ELECTION_S: Final = 5.0


class Machine(Protocol):
    """The member `m1`, which receives messages from the other members."""

    def receive_append(self, leader: str, term: int, prev: log.Position, terms: Sequence[int], commit: int) -> None:
        """Deliver an append with entries of these terms after `prev`."""
        ...

    def grants_vote(self, candidate: str, term: int, last: log.Position) -> bool:
        """Return whether the member, after a while without a leader, votes for a candidate whose log ends at `last`."""
        ...

    def start_election(self) -> None:
        """Let the member time out and become a candidate in a new term, with no votes received yet."""
        ...

    def receive_vote(self, voter: str) -> None:
        """Deliver another member's vote in the current term."""
        ...

    def propose(self) -> int:
        """Propose a command as the leader, and return its log index."""
        ...

    def receive_append_response(self, follower: str, term: int, index: int) -> None:
        """Deliver a follower's response from `term`, which acknowledges all entries up to `index`."""
        ...

    @property
    def is_leader(self) -> bool: ...

    @property
    def term(self) -> int: ...

    @property
    def committed(self) -> int: ...

    def close(self) -> None: ...


Opening = Callable[[pathlib.Path, Sequence[str]], Machine]
"""Open or create the member `m1` of this group in a directory."""


def entry(index: int, term: int) -> log.Entry:
    command = commands.Txn(success=(commands.put(b"/%d" % index, b"%d" % term),))
    return log.Entry(index, term, log.COMMAND, commands.encode(command))


class RaftMachine:
    """Our Raft core, whose outputs are written to its journal immediately."""

    def __init__(self, directory: pathlib.Path, members: Sequence[str]) -> None:
        self._files = files.DiskFiles(directory)
        source = store_disk.SeededRandom(1)
        try:
            if not journal.exists(self._files):
                recovery.create_member(self._files, journal.Identity(CLUSTER, OWN_NAME, tuple(members)), source)
            self._opened = recovery.open_member(self._files, CLUSTER, source)
        except BaseException:
            self._files.close()
            raise
        self._members = members
        self._now = 0.0
        opened = self._opened
        self.core = core.Core(OWN_NAME, members, opened.raft_log, (opened.term, opened.vote), lambda: 0.5)
        self.core.start(self._now)

    def receive_append(self, leader: str, term: int, prev: log.Position, terms: Sequence[int], commit: int) -> None:
        entries = tuple(entry(prev.index + offset, entry_term) for offset, entry_term in enumerate(terms, start=1))
        self._receive(leader, messages.AppendEntries(term, prev, entries, commit, 0))

    def grants_vote(self, candidate: str, term: int, last: log.Position) -> bool:
        self._now += LEADER_SILENCE_S
        responses = self._receive(candidate, messages.VoteRequest(term, last))
        return messages.VoteResponse(term, granted=True) in responses

    def start_election(self) -> None:
        self._now += LEADER_SILENCE_S
        self._handle(messages.Tick())
        for other in self._members[1 : len(self._members) // 2 + 1]:
            self._receive(other, messages.VoteResponse(self.core.term + 1, granted=True, pre=True))
        assert self.core.raft_state is core.RaftState.CANDIDATE

    def receive_vote(self, voter: str) -> None:
        self._receive(voter, messages.VoteResponse(self.core.term, granted=True))

    def propose(self) -> int:
        self._handle(messages.Propose(((1, entry(0, 0).data),)))
        return self.core.log.last.index

    def receive_append_response(self, follower: str, term: int, index: int) -> None:
        self._receive(follower, messages.AppendResponse(term, success=True, index=index, round=0))

    @property
    def is_leader(self) -> bool:
        return self.core.leader_state is not None

    @property
    def term(self) -> int:
        return self.core.term

    @property
    def committed(self) -> int:
        return self.core.commit

    def close(self) -> None:
        self._opened.writer.close()
        self._files.close()

    def _receive(self, sender: str, message: messages.Message) -> list[messages.Message]:
        return self._handle(messages.Received(sender, message))

    def _handle(self, event: messages.Input) -> list[messages.Message]:
        """Carry out the resulting outputs, and return the messages that were sent."""
        outputs = self.core.handle(event, self._now)
        writer = self._opened.writer
        for output in outputs:
            if isinstance(output, messages.Persist):
                writer.append(output.term, output.vote, output.cut, output.entries)
                writer.sync()
        sent = [output.message for output in outputs if isinstance(output, messages.Send)]
        if any(isinstance(output, messages.Persist) and output.entries for output in outputs):
            sent += self._handle(messages.Persisted(self.core.log.last))
        return sent


class RecordingTransport(pysyncobj.transport.Transport):  # type: ignore[misc] # the library has no types
    """A transport that records the messages that are sent."""

    def __init__(self) -> None:
        super().__init__(None, None, ())
        self.sent: list[dict[str, Any]] = []

    def send(self, _node: object, message: dict[str, Any]) -> bool:
        self.sent.append(message)
        return True


class StockMachine:
    """A pysyncobj member that is ticked only when it must act on a timer."""

    def __init__(self, directory: pathlib.Path, members: Sequence[str]) -> None:
        self._wire = RecordingTransport()
        self._nodes = {name: stock_group.named(name) for name in members}
        others = [node for name, node in self._nodes.items() if name != OWN_NAME]
        settings = {**stock_store.LONE, **stock_store.kept(directory)}
        self.node = stock_store.Node(self._nodes[OWN_NAME], others, settings, self._wire)
        for other in others:
            self._wire._onNodeConnected(other)

    def receive_append(self, leader: str, term: int, prev: log.Position, terms: Sequence[int], commit: int) -> None:
        entries = [self._entry(prev.index + offset, entry_term) for offset, entry_term in enumerate(terms, start=1)]
        previous = {"prevLogIdx": prev.index + 1, "prevLogTerm": prev.term}
        self._receive(
            leader,
            {
                "type": "append_entries",
                "term": term,
                "entries": entries,
                "commit_index": commit + 1,
                **previous,
            },
        )

    def grants_vote(self, candidate: str, term: int, last: log.Position) -> bool:
        last_entry = {"last_log_index": last.index + 1, "last_log_term": last.term}
        responses = self._receive(candidate, {"type": "request_vote", "term": term, **last_entry})
        return {"type": "response_vote", "term": term} in responses

    def start_election(self) -> None:
        """Tick until the member has requested votes."""
        before, deadline = self.node.raftCurrentTerm, time.monotonic() + ELECTION_S
        while self.node.raftCurrentTerm == before:
            assert time.monotonic() < deadline, "the member did not start an election"
            self.node.doTick(0.001)

    def receive_vote(self, voter: str) -> None:
        self._receive(voter, {"type": "response_vote", "term": self.node.raftCurrentTerm})

    def propose(self) -> int:
        self.node.apply(entry(0, 0).data)
        self.node.doTick(0.0)
        return self._last()

    def receive_append_response(self, follower: str, _term: int, index: int) -> None:
        self._receive(follower, {"type": "next_node_idx", "next_node_idx": index + 2, "reset": False, "success": True})
        self.node.doTick(0.0)

    @property
    def is_leader(self) -> bool:
        return self.node.leading()

    @property
    def term(self) -> int:
        return int(self.node.raftCurrentTerm)

    @property
    def committed(self) -> int:
        return int(self.node.raftCommitIndex) - 1

    def close(self) -> None:
        self.node.destroy()

    def _last(self) -> int:
        return int(self.node.getStatus()["log_len"]) - 1

    def _entry(self, index: int, term: int) -> tuple[bytes, int, int]:
        return (b"\x01", index + 1, term)  # not a command, so no state machine has to interpret it

    def _receive(self, sender: str, message: Mapping[str, object]) -> list[dict[str, Any]]:
        self._wire.sent.clear()
        self._wire._onMessageReceived(self._nodes[sender], dict(message))
        return self._wire.sent


MACHINES: Final[Mapping[str, Opening]] = {"raft": RaftMachine, "pysyncobj": StockMachine}


class MemberFactory:
    """Creates the member for one test, reopens it after it was closed, and closes it at the end."""

    def __init__(self, side: str, directory: pathlib.Path) -> None:
        self.directory = directory
        self._opening = MACHINES[side]
        self._opened: list[Machine] = []

    def __call__(self, members: Sequence[str] = THREE) -> Machine:
        """Open or create the member. Errors from opening it are propagated."""
        self._opened.append(self._opening(self.directory, members))
        return self._opened[-1]

    def close(self) -> None:
        while self._opened:
            self._opened.pop().close()


def main(side: str, directory: str, candidate: str, term: str) -> None:
    granted = MemberFactory(side, pathlib.Path(directory))().grants_vote(candidate, int(term), log.Position(1, 1))
    sys.stdout.write("yes" if granted else "no")
    sys.stdout.flush()
    os._exit(0)


if __name__ == "__main__":
    main(*sys.argv[1:])
