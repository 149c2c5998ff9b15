"""The simulated store and leadership of the coordinator: issues signed objects by the rules, and remembers for ever.

It does what the tier of MIC does with the replicated store, in one step and without a disk: a revision gets the next
number, the target the next seq, servers are admitted, placed, left to leave and parked again.
"""

from collections.abc import Mapping

import msgspec

from tests.simulation import checkers
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.document import expansion, model, topology
from tiercast_core.propagation import convergence, master, mirror, operations, signed_revision
from tiercast_core.propagation.protocol import objects, orders
from tiercast_core.propagation.transfer import encoding
from tiercast_core.trust import signing

CLUSTER = names.ClusterId("simulated")
ISSUED_AT = 1_700_000_000.0


class CoordinatorModel:
    """See the module."""

    def __init__(self, checks: checkers.Checks, mic: objects.ParentAddress) -> None:
        self.bodies = encoding.BodyCache()
        self.term = 0
        self.seen: Mapping[names.ServerId, convergence.Seen] = {}
        self.maintained: set[names.ServerId] = set()
        """Servers that are away, or not well, on purpose."""
        self._checks = checks
        self._mic = mic
        self._orders = 0
        self._signers = [signing.Signer(CLUSTER, bytes([7]) * 32)]
        self._keys: tuple[signing.SigningKey, ...] = (self._signers[0].unendorsed_key(),)
        self._revision = 0
        self._target_seq = 0
        self._admission_seq = 0
        self._count = 0
        self._targets: dict[names.ServerId, convergence.TargetServer] = {}
        body = signing.TrustBody(1, 1, self._keys, ())
        self.content = mirror.Content(mirror.SignedTrust(self._sign(objects.Kind.TRUST, body), body))
        self._expanded: expansion.Expanded | None = None
        self._prepared: tuple[model.Document, objects.RevisionPointer] | None = None
        self._early: objects.EarlyServers | None = None
        self._unconfirmed: objects.Unconfirmed | None = None

    def _sign(self, kind: objects.Kind, content: msgspec.Struct) -> bytes:
        return self._signers[-1].sign(kind, objects.encode(content))

    # --- trust and admissions -------------------------------------------------------------------------------------

    def rotate(self) -> None:
        """Another signing key, endorsed by the present one; what is signed from now on is signed by it."""
        number = len(self._signers) + 7
        new = signing.Signer(CLUSTER, bytes([number]) * 32)
        self._keys = (*self._keys, self._signers[-1].endorse(new.public))
        serial = self.content.trust.content.seq + 1
        body = signing.TrustBody(1, serial, self._keys, ())
        raw = self._sign(objects.Kind.TRUST, body)
        self._signers.append(new)
        self.content = self.content.with_object(mirror.SignedTrust(raw, body))

    def enroll(self, name: names.ServerName, former: objects.ParentAddress | None = None) -> mirror.SignedAdmission:
        """A server that no revision names yet; `former` is where MIC was at that time."""
        server = names.ServerId(f"id-{name}")
        self._checks.names[server] = name
        parked = (server, name, objects.AdmissionState.PARKED, names.SiteName(""))
        first = self._admit(*parked, former)
        if former is not None:
            self._admit(*parked)
        return first

    def _admit(
        self,
        server: names.ServerId,
        name: names.ServerName,
        state: objects.AdmissionState,
        site: names.SiteName,
        mic: objects.ParentAddress | None = None,
    ) -> mirror.SignedAdmission:
        self._admission_seq += 1
        made = objects.Admission(1, self._admission_seq, server, "", state, name, site, (mic or self._mic,))
        signed = mirror.SignedAdmission(self._sign(objects.Kind.ADMISSION, made), made)
        self.content = self.content.with_object(signed)
        return signed

    # --- revisions ------------------------------------------------------------------------------------------------

    def issue(self, document: model.Document, confirm_s: float = 0.0) -> names.Version:
        """One commit: record, body, target, and the admissions of whom it places; with `confirm_s`, it waits to be
        confirmed.
        """
        target, before = self.content.target, self.content.record
        self._early = self._unconfirmed = None
        if confirm_s and target is not None and before is not None:
            sized = msgspec.structs.replace(target.content.active, size_bytes=before.content.size_bytes)
            self._unconfirmed = objects.Unconfirmed(sized, confirm_s)
        body = model.canonical(document)
        digest = model.digest(body)
        self._revision += 1
        version = names.Version(1, self._revision)
        self._checks.issue(version, body)
        self.bodies.add(digest, body)
        record = objects.Record(1, self._revision, self.content.digest, digest, len(body), "admin", "", ISSUED_AT)
        self._expanded = expansion.expand(document)
        self._prepared = None
        self._place(document)
        self._target(objects.RevisionPointer(self._revision, digest), record)
        self._ask()
        return version

    def prepare(self, document: model.Document) -> names.Version:
        """One commit: record, body, and a target that names it beside the active one."""
        target, active = self.content.target, self.content.record
        assert target is not None
        assert active is not None
        body = model.canonical(document)
        digest = model.digest(body)
        self._revision += 1
        self._checks.issue(names.Version(1, self._revision), body)
        self.bodies.add(digest, body)
        self._prepared = (document, objects.RevisionPointer(self._revision, digest, len(body)))
        self._target(target.content.active, active.content, target.content.rollout)
        return names.Version(1, self._revision)

    @property
    def prepared(self) -> names.Version | None:
        return None if self._prepared is None else names.Version(1, self._prepared[1].revision)

    def _again(self) -> None:
        """The same revision in another target."""
        target, record = self.content.target, self.content.record
        assert target is not None
        assert record is not None
        self._target(target.content.active, record.content, target.content.rollout)

    def stage(self, early: objects.EarlyServers) -> None:
        """These servers run what is prepared."""
        self._early = early
        self._again()

    def withdraw(self) -> None:
        """What is prepared runs nowhere any more."""
        self._prepared = self._early = None
        self._again()

    def confirm(self) -> None:
        """The active revision stays."""
        self._unconfirmed = None
        self._again()

    @property
    def unconfirmed(self) -> objects.Unconfirmed | None:
        return self._unconfirmed

    def activate(self) -> names.Version:
        """What is prepared becomes active under the number that it has."""
        assert self._prepared is not None
        (document, pointer), self._prepared, self._early = self._prepared, None, None
        parent, rollout = self.content.digest, names.RolloutId(f"ro-{pointer.revision}")
        record = objects.Record(1, pointer.revision, parent, pointer.digest, pointer.size_bytes, "admin", "", ISSUED_AT)
        self._expanded = expansion.expand(document)
        self._place(document)
        self._target(objects.RevisionPointer(pointer.revision, pointer.digest), record, rollout)
        self._ask()
        return names.Version(1, pointer.revision)

    def _target(
        self, active: objects.RevisionPointer, record: objects.Record, rollout: names.RolloutId | None = None
    ) -> None:
        self._target_seq += 1
        rollout = rollout or names.RolloutId(f"ro-{self._revision}")
        prepared = None if self._prepared is None else self._prepared[1]
        changing = (self._early, self._unconfirmed)
        target = objects.Target(1, self._target_seq, active, prepared, rollout, max(self.term, 1), *changing)
        recorded = mirror.SignedRecord(self._sign(objects.Kind.RECORD, record), record)
        signed = signed_revision.sign_target(self._signers[-1], target, recorded)
        self.content = self.content.with_objects((recorded, signed))

    def _place(self, document: model.Document) -> None:
        sites = topology.site_by_server(document)
        for admission in list(self.content.admissions.values()):
            one = admission.content
            site = sites.get(one.name)
            placed = one.state is objects.AdmissionState.PLACED
            if site is not None and (not placed or one.site != site):
                self._admit(one.server_id, one.name, objects.AdmissionState.PLACED, site)

    def _ask(self) -> None:
        """Every server of the document, and every other one of which something may still run."""
        assert self._expanded is not None
        sites = topology.site_by_server(self._expanded.document)
        self._targets = {
            server: convergence.TargetServer(one.content.name, one.content.site, one.content.name not in sites)
            for server, one in self.content.admissions.items()
            if one.content.state is objects.AdmissionState.PLACED
        }

    def released(self, server: names.ServerId) -> bool:
        """Nothing runs there any more. Return whether that is a change."""
        targeted = self._targets.get(server)
        if targeted is None or not targeted.leaving:
            return False
        self._admit(server, targeted.name, objects.AdmissionState.PARKED, names.SiteName(""))
        self._ask()
        return True

    def served(self) -> master.ServedState:
        """For the master."""
        assert self._expanded is not None
        rollout = names.RolloutId(f"ro-{self._revision}")
        return master.ServedState(
            self.content, self._expanded, rollout, dict(self._targets), frozenset(self.maintained)
        )

    def change_leader(self) -> None:
        """Another MIC, or the same one again."""
        self.term += 1
        self._count = 0

    def order(self, server: names.ServerId, boot: int, role: names.RoleName) -> bytes:
        """To restart that role."""
        self._orders += 1
        number = orders.CommandSequenceNumber(1, self.term, self._orders)
        return operations.RESTART.encode_request(orders.Order(server, boot, number, role), self._signers[-1])

    def fresh(self) -> bytes:
        """The next sign of life."""
        self._count += 1
        numbers = self.content.numbers
        sign = objects.CoordinatorHeartbeat(1, self.term, self._count, numbers.target, numbers.trust)
        return self._sign(objects.Kind.FRESH, sign)


FRESH_S = limits.FRESH_S
