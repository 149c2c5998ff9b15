"""The parts of an ack that describe applications are bounded, relayed and stored."""

import msgspec

from coordinator.status import last_seen
from tests.support import application_documents
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.document import expansion
from tiercast_core.propagation.parent import ack_table
from tiercast_core.propagation.protocol import ack_bounds, by_application, messages, wire

READY, OK = messages.Level.READY, messages.Outcome.OK


def ack(revision, **changes):
    plain = messages.AckState(names.Version(1, revision), f"d{revision}", READY, OK, names.Epoch(1, 1))
    return msgspec.structs.replace(plain, **changes)


def oversized():
    text = "\N{GRINNING FACE}" * 2 * limits.DETAIL_CHARACTERS
    roles = (messages.RoleAck("role", READY, messages.Outcome.FAILED, text, text),) * 30
    parts = {f"team{number}": ack(number, code=text, detail=text, roles=roles) for number in range(100)}
    return by_application.combine_acks({"default": ack(100), **parts})


def test_an_application_whose_roles_do_not_fit_into_the_ack_lists_none():
    bounded = ack_bounds.truncate_ack(oversized())
    assert len(bounded.applications) == ack_bounds.APPLICATIONS
    assert {len(part.roles) for part in bounded.applications} == {0, 30}
    assert ack_bounds.truncate_ack(bounded) is bounded


def test_the_name_of_a_default_user_is_bounded():
    bounded = ack_bounds.truncate_ack(ack(5, default_user="x" * 100_000))
    assert len(bounded.default_user) == ack_bounds.CODE_CHARACTERS


def test_the_largest_acks_of_a_site_are_reported_in_frames_that_fit():
    bounded = ack_bounds.truncate_ack(oversized())
    entries = {f"id{number}": messages.Row(f"id{number}", True, bounded) for number in range(12)}
    pieces = ack_table._split_into_reports(entries)
    assert sum(len(rows) for rows, _groups in pieces) == len(entries)
    assert all(len(wire.encode(messages.Rollup(1, True, *piece))) <= limits.FRAME_BYTES for piece in pieces)


def test_the_stored_ack_keeps_the_revision_and_the_wait_of_each_application():
    roles = (messages.RoleAck("shop1", READY, OK),)
    waiting = ack(3, code=messages.WINDOW_CLOSED, roles=roles, awaited_revision=5, wait_reason="window")
    whole = by_application.combine_acks({"default": ack(5), "shop": waiting})
    stored = last_seen._shorten_ack(whole)
    assert by_application.ack_for_applications(stored, ["shop"]) == msgspec.structs.replace(waiting, roles=())
    assert by_application.ack_for_applications(stored, ["signs"]) == ack(5)


def test_each_role_is_read_from_the_revision_of_its_application():
    old = expansion.expand(application_documents.compiled())
    change = "applications: {shop: {variables: {tax: '20'}}, signs: {variables: {banner: new}}}"
    new = expansion.expand(application_documents.compiled(change))
    whole = by_application.combine_acks({"default": ack(2), "signs": ack(2), "shop": ack(1)})
    documents, server = {names.Version(1, 1): old, names.Version(1, 2): new}, old.roles["b001-signs"].server
    found = by_application.running_roles(whole, server, documents, new.document)
    assert {placed.name: (placed, own.version.revision) for placed, own in found} == {
        "b001-ic": (new.roles["b001-ic"], 2),
        "b001-signs": (new.roles["b001-signs"], 2),
        "b001-shop1": (old.roles["b001-shop1"], 1),
    }
