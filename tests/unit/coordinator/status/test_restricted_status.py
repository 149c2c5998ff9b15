"""Tests which fields of the status a site-limited account sees."""

import msgspec

from coordinator.status import restricted_status
from tiercast.api import base

HIDDEN = {
    "rollout": None,
    "next_revision": None,
    "parked": (),
    "expelled": (),
    "expelled_count": 0,
    "trial": None,
    "holds": (),
    "newer_sites": {},
    "lost_secrets": (),
    "missing_artifacts": (),
    "lacks_source": msgspec.UNSET,
    "staged_settings": msgspec.UNSET,
}


def filled(view_type):
    return view_type(*view_type.__struct_fields__)


def test_only_the_hidden_fields_are_emptied():
    whole = filled(base.StatusView)
    assert restricted_status.only_permitted_fields(whole) == msgspec.structs.replace(whole, **HIDDEN)


def test_a_new_field_is_hidden_by_default(monkeypatch):
    class NewerView(base.StatusView, frozen=True):
        new_field: str = ""

    monkeypatch.setattr(base, "StatusView", NewerView)
    view = restricted_status.only_permitted_fields(filled(NewerView))
    assert (view.staged, view.new_field) == ("staged", "")
