"""Answers of a newer or an older server, as the command line and web roles read them."""

import msgspec
import pytest

from coordinator.api.responses import problems
from tiercast.api import base, kv, people, routes
from tiercast.connection import api_client

GIVEN = sorted({route.answer for route in routes.ROUTES} - {people.Carried}, key=lambda one: one.__name__)
"""All but the file of a domain, which is given back whole and checked as a request."""


def closed(kind, seen):
    """Places in a type where an unknown field or word is an error."""
    info = msgspec.inspect
    if isinstance(kind, info.StructType):
        if kind.cls in seen:
            return
        seen.add(kind.cls)
        if kind.forbid_unknown_fields:
            yield kind.cls.__name__
        for field in kind.fields:
            yield from (f"{field.name}: {one}" for one in closed(field.type, seen))
    elif isinstance(kind, info.LiteralType | info.EnumType):
        yield str(kind)
    else:
        parts = [getattr(kind, name, None) for name in ("type", "item_type", "key_type", "value_type")]
        parts += [*getattr(kind, "types", ()), *getattr(kind, "item_types", ())]
        for part in parts:
            if isinstance(part, info.Type):
                yield from closed(part, seen)


@pytest.mark.parametrize("shape", GIVEN, ids=lambda one: one.__name__)
def test_an_answer_has_room_for_fields_and_words_of_a_newer_server(shape):
    assert list(closed(msgspec.inspect.type_info(shape), set())) == []


def test_the_command_line_reads_an_unknown_word_and_passes_over_an_unknown_field():
    body = (
        b'{"revision": 7, "colour": "red", "events": [{"type": "expire", "item": {"key": "a", "encoding": "zip85"}}]}'
    )
    reported = api_client.Answer(200, body).as_(kv.Watched)
    assert (reported.revision, reported.events[0].type) == (7, "expire")


def test_a_finding_of_a_new_severity_is_read():
    body = b'{"detail": "no", "errors": [{"rule": "S99", "severity": "notice", "path": [], "message": "m"}]}'
    with pytest.raises(api_client.ProblemError) as caught:
        api_client.answered(422, body)
    assert caught.value.problem.errors[0].severity == "notice"


@pytest.mark.parametrize(
    ("path", "code", "reported"),
    [
        (
            "/api/admin/v1/cfg/stages",
            "not_found",
            "the system runs an older version that does not support this command",
        ),
        ("/api/admin/v1/cfg/roles//logs", "usage", "a name in the command's arguments must not be empty"),
        ("/api/admin/v1/cfg/servers/", "usage", "a name in the command's arguments must not be empty"),
    ],
)
def test_a_path_that_a_server_lacks_is_explained_to_people(path, code, reported):
    lacks = base.Problem("not_found", f"there is nothing at {path}", "the paths stand in /api/openapi.json")
    with pytest.raises(api_client.ProblemError) as caught:
        api_client.answered(404, msgspec.json.encode(problems.document(lacks, "rq-1")))
    assert (caught.value.problem.code, caught.value.message) == (code, reported)
    assert "openapi" not in caught.value.hint


@pytest.mark.parametrize(
    ("detail", "reported"),
    [
        (
            "no such verb (got 'cfg.stages')",
            "the coordinator runs an older version that does not support this operation",
        ),
        ("the request cannot be used: Object contains unknown field `stages`", None),
    ],
)
def test_a_web_role_says_that_the_coordinator_is_older(detail, reported):
    given = problems.from_response("usage", msgspec.json.encode(base.Problem("usage", detail)))
    assert given.detail == (reported or detail)
    assert "upgrade the servers that run the mic role" in given.hint
