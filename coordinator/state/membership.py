"""Determines which servers must acknowledge a document, and derives the membership records (admissions) of those
servers. This module does no I/O.

If the document lists a server that has not joined yet, the server gets a placeholder id and is shown as `unknown`.

If a server is removed from the active document, its state is `leaving` until it acknowledges `released`. Only then
does the server become unassigned. As long as a membership record says "placed", roles may therefore still run on
the server.
"""

import functools
from collections.abc import Iterable, Mapping

import msgspec

from coordinator.state import bootstrap
from tiercast_core import names
from tiercast_core.document import expansion, topology
from tiercast_core.propagation import convergence, mirror
from tiercast_core.propagation.protocol import objects

_PLACEHOLDER = "name:"
_UNNAMED = "unnamed:"
NOT_ENROLLED = "not installed"


def placeholder_id(server: names.ServerName) -> names.ServerId:
    """Return the placeholder id of a server that has not joined yet."""
    return names.ServerId(_PLACEHOLDER + server)


def provisional_name(server: names.ServerId) -> names.ServerName:
    """Return a name for a server that joined without one. No document can contain such a name."""
    return names.ServerName(_UNNAMED + server)


def is_unnamed(server: names.ServerName) -> bool:
    return server.startswith(_UNNAMED)


def is_enrolled(server: names.ServerId) -> bool:
    return not server.startswith(_PLACEHOLDER)


def by_name(content: mirror.Content) -> Mapping[names.ServerName, objects.Admission]:
    """Return the membership records that are not expelled, by their unique names."""
    live = [admission.content for admission in content.admissions.values()]
    return {admission.name: admission for admission in live if admission.state is not objects.AdmissionState.EXPELLED}


def target_servers(
    content: mirror.Content, expanded: expansion.Expanded
) -> dict[names.ServerId, convergence.TargetServer]:
    """Return all servers that must acknowledge this configuration."""
    places, live = topology.site_by_server(expanded.document), by_name(content)
    result = {
        live[server].server_id if server in live else placeholder_id(server): convergence.TargetServer(server, site)
        for server, site in places.items()
    }
    for admission in live.values():
        if admission.state is objects.AdmissionState.PLACED and admission.name not in places:
            result[admission.server_id] = convergence.TargetServer(admission.name, admission.site, leaving=True)
    return result


class TargetsCache:
    """Caches the set of servers that must acknowledge a revision (the result of `target_servers`). The cache stays
    valid until the membership records or the servers' sites change, which most revisions leave untouched.
    """

    def __init__(self) -> None:
        self._admissions: object = None
        self._server_sites: Mapping[names.ServerName, names.SiteName] = {}
        self._targets: dict[names.ServerId, convergence.TargetServer] = {}

    def get(
        self, content: mirror.Content, expanded: expansion.Expanded
    ) -> Mapping[names.ServerId, convergence.TargetServer]:
        places = topology.site_by_server(expanded.document)
        if self._admissions is not content.admissions or self._server_sites != places:
            self._targets = target_servers(content, expanded)
            self._admissions, self._server_sites = content.admissions, places
        return self._targets


def updates_on_activation(content: mirror.Content, expanded: expansion.Expanded) -> tuple[objects.Admission, ...]:
    """Return the membership records that must be updated when a document becomes active, each with a new serial
    number.

    A server's record is updated if the document adds the server to a site or moves it to another site. The record
    of an unassigned server is also updated if the coordinator's addresses change.
    """
    places = topology.site_by_server(expanded.document)
    parents = functools.cache(functools.partial(bootstrap.coordinator_addresses, expanded))
    changed = []
    for admission in by_name(content).values():
        wanted = admission
        if admission.name in places:
            placed = objects.AdmissionState.PLACED
            wanted = msgspec.structs.replace(admission, state=placed, site=places[admission.name])
        if wanted.state is not admission.state or admission.state is objects.AdmissionState.PARKED:
            wanted = msgspec.structs.replace(wanted, parents=parents(wanted.site))
        if wanted != admission:
            changed.append(wanted)
    return assign_serials(content, tuple(changed))


def mark_parked(content: mirror.Content, server: names.ServerId) -> tuple[objects.Admission, ...]:
    """Return a server's membership record, changed to the unassigned state (parked). Use this function once nothing
    runs on the server.
    """
    admission = content.admissions[server].content
    state, nowhere = objects.AdmissionState.PARKED, names.SiteName("")
    return assign_serials(content, (msgspec.structs.replace(admission, state=state, site=nowhere),))


def restore_record(
    content: mirror.Content, expanded: expansion.Expanded, shown: objects.Admission
) -> objects.Admission:
    """Return a replacement for a membership record that the store has lost. `shown` is the copy that the server
    still has. The replacement has a higher serial number, and the site that the document gives the server.
    """
    place = topology.placement_of(expanded.document, shown.name)
    if place is not None:
        shown = msgspec.structs.replace(shown, state=objects.AdmissionState.PLACED, site=place.site)
    new = msgspec.structs.replace(shown, parents=bootstrap.coordinator_addresses(expanded, shown.site))
    (new,) = assign_serials(content, (new,))
    if new.serial > shown.serial:
        return new
    return msgspec.structs.replace(new, generation=shown.generation, seq=shown.seq + 1)


def received_name_after(admission: objects.Admission, other: objects.Admission) -> bool:
    """Return whether the server of `admission` received its name after the server of `other`, which has the same
    name. A name becomes free only by a revocation, so the other server must have been revoked.
    """
    generation = min(admission.generation, other.generation)
    own_serial, other_serial = (
        one.serial if one.generation == generation else one.earlier or one.serial for one in (admission, other)
    )
    return own_serial > other_serial


def replaced_servers(admissions: Iterable[objects.Admission]) -> set[names.ServerId]:
    """Return the servers whose name belongs to another server according to a newer membership record."""
    owners: dict[names.ServerName, objects.Admission] = {}
    live = [admission for admission in admissions if admission.state is not objects.AdmissionState.EXPELLED]
    for admission in live:
        if admission.name not in owners or received_name_after(admission, owners[admission.name]):
            owners[admission.name] = admission
    return {admission.server_id for admission in live if owners[admission.name] is not admission}


def mark_expelled(admission: objects.Admission) -> objects.Admission:
    """Return a server's membership record as it is after a revocation, without a new serial number."""
    state, nowhere = objects.AdmissionState.EXPELLED, names.SiteName("")
    return msgspec.structs.replace(admission, state=state, site=nowhere, parents=())


def assign_serials(content: mirror.Content, admissions: tuple[objects.Admission, ...]) -> tuple[objects.Admission, ...]:
    """Give these membership records the next serial numbers. All membership records share one counter."""
    last = content.numbers.admission
    generation = max(last.generation, content.version.generation, 1)
    first = last.seq + 1 if last.generation == generation else 1
    return tuple(
        msgspec.structs.replace(
            admission,
            generation=generation,
            seq=first + number,
            earlier=admission.serial if 0 < admission.generation < generation else admission.earlier,
        )
        for number, admission in enumerate(admissions)
    )
