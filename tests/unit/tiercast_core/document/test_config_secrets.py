"""Secrets of programs do not appear in what a change prints."""

from tests.support import builders
from tiercast_core.document import model
from tiercast_core.document.changes import diff, rendering
from tiercast_core.host import role_types


def test_a_changed_secret_is_named_in_a_plan_and_not_shown() -> None:
    def document(value: str) -> model.Document:
        given = {"command": ["a"], "environment": {"DB_PASSWORD": value, "MODE": value}}
        return builders.modify(lambda plain: plain["roles"]["web1"].update(params=given))

    made = diff.difference(document("one"), document("two"), role_types.load())
    assert rendering.render_difference(made).splitlines()[0] == (
        'restart web1 on n1 (north): params.environment.DB_PASSWORD, params.environment.MODE "one" -> "two"'
    )
