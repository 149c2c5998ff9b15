"""Bugs planted on purpose, one at a time: a world that does not find them proves nothing.

Some were real once; the sentence of each says what goes wrong.
"""

from collections.abc import Callable, Mapping
from typing import Any

import msgspec
import pytest

from nodeagent.servershell import acks as server_acks
from nodeagent.servershell import placement
from nodeagent.servershell.workers import reconcile
from tiercast_core import names
from tiercast_core.document import topology
from tiercast_core.hop import ledger
from tiercast_core.propagation import convergence, master
from tiercast_core.propagation.child import next_target, object_verifier, subscriber
from tiercast_core.propagation.parent import ack_table, publisher
from tiercast_core.propagation.protocol import messages

Plant = Callable[[pytest.MonkeyPatch], None]


def ack_early(patch: pytest.MonkeyPatch) -> None:
    """A server says ready as soon as its nodes are planned."""
    patch.setattr(server_acks, "_level", lambda _version, _wanted, **_rest: messages.Level.READY)


def accept_older(patch: pytest.MonkeyPatch) -> None:
    """Whatever target comes is taken, and the frames of two links overtake each other."""

    def consider(self: object_verifier.Verifier, link: names.LinkId, signed: Any) -> list[Any]:
        self._pending_target = next_target.PendingTarget(link, signed)
        return []

    patch.setattr(object_verifier.Verifier, "_consider_target", consider)


def no_resend_on_reconnect(patch: pytest.MonkeyPatch) -> None:
    """An IC with a new link to MIC tells only what changes from now on."""
    patch.setattr(ack_table.Table, "schedule_full_report", lambda _self, _now: None)


def relay_acks_its_own_version(patch: pytest.MonkeyPatch) -> None:
    """An IC says of its servers that they are where it is itself."""
    honest = publisher.Publisher.record_acks

    def take_acks(self: publisher.Publisher, acks: publisher.Acks) -> list[tuple[names.ServerId, messages.AckState]]:
        own = {"version": self.content.version, "digest": self.content.digest}
        return [(server, msgspec.structs.replace(ack, **own)) for server, ack in honest(self, acks)]

    honest_group = publisher.Publisher.record_group

    def take_group(self, shared, parts):
        own = {"version": self.content.version, "digest": self.content.digest}
        return honest_group(self, msgspec.structs.replace(shared, **own), parts)

    patch.setattr(publisher.Publisher, "record_acks", take_acks)
    patch.setattr(publisher.Publisher, "record_group", take_group)


def acks_lost_among_others(patch: pytest.MonkeyPatch) -> None:
    """Of acks that arrive together, an IC takes the first alone; heartbeats show it, and everything is sent again."""
    honest = publisher.Publisher.record_acks
    patch.setattr(publisher.Publisher, "record_acks", lambda self, acks: honest(self, acks[:1]))
    of_group = publisher.Publisher.record_group
    patch.setattr(publisher.Publisher, "record_group", lambda self, ack, parts: of_group(self, ack, parts[:1]))


def absent_servers_stay_ready(patch: pytest.MonkeyPatch) -> None:
    """An IC does not say that a link is gone."""
    patch.setattr(ack_table.Table, "record_disconnect", lambda _self, _server, _now: None)


def heartbeats_heal_nothing(patch: pytest.MonkeyPatch) -> None:
    """What a heartbeat shows to be missing is not sent again."""
    patch.setattr(publisher.Publisher, "_on_heartbeat", lambda _self, _child, _beat: ())
    patch.setattr(subscriber.Subscriber, "_on_heartbeat", lambda _self, _attempt, _frame, _now: ())


def ledger_only_in_memory(patch: pytest.MonkeyPatch) -> None:
    """A revision is reported as stored before anything is on the disk."""
    patch.setattr(ledger, "HEAD", "lost")
    honest = ledger.ConfigCache._read

    def read(self: ledger.ConfigCache, name: str, kind: Any) -> Any:
        return None if name == "lost" else honest(self, name, kind)

    patch.setattr(ledger.ConfigCache, "_read", read)


def start_before_stop(patch: pytest.MonkeyPatch) -> None:
    """Nodes start while those that they replace still run."""
    honest = reconcile.reconcile

    def eager(wanted: Any, observed: Any) -> reconcile.Actions:
        actions = honest(wanted, observed)
        missing = tuple(n for n in sorted(wanted) if str(observed.get(n, "stopped")) == "stopped")
        return msgspec.structs.replace(actions, start=missing, settled=True)

    patch.setattr(reconcile, "reconcile", eager)


def any_version_counts(patch: pytest.MonkeyPatch) -> None:
    """An old success counts for the new revision."""
    honest = convergence.Convergence._sync_from_ack

    def reached(self: convergence.Convergence, ack: Any, *, leaving: bool) -> convergence.Sync:
        if ack is not None:
            ack = msgspec.structs.replace(ack, version=self.version, digest=self.digest)
        return honest(self, ack, leaving=leaving)

    patch.setattr(convergence.Convergence, "_sync_from_ack", reached)


def used_up_numbers(patch: pytest.MonkeyPatch) -> None:
    """Nobody notices that a server speaks under numbers that it has used before."""
    patch.setattr(master.Master, "_track_epoch", lambda *_args, **_rest: None)
    patch.setattr(publisher.Publisher, "_known_boot", lambda _self, _peer, _hello: 0)


def parked_servers_keep_their_place(patch: pytest.MonkeyPatch) -> None:
    """A server that has left runs its roles again once its disk is put back from a copy. One seed in a hundred shows
    it.
    """
    patch.setattr(
        placement,
        "is_placed",
        lambda own, expanded: bool(own and expanded and topology.placement_of(expanded.document, own.name)),
    )


BUGS: Mapping[str, Plant] = {
    plant.__name__: plant
    for plant in (
        ack_early,
        accept_older,
        no_resend_on_reconnect,
        relay_acks_its_own_version,
        acks_lost_among_others,
        absent_servers_stay_ready,
        heartbeats_heal_nothing,
        ledger_only_in_memory,
        start_before_stop,
        any_version_counts,
        used_up_numbers,
    )
}
