"""The OpenAPI document allows the same forms of a document that the routes accept."""

import functools
import json

import jsonschema_rs
import pytest

from coordinator.api import openapi
from coordinator.api.requests import build, parameters
from tiercast import errors
from tiercast.api import base, routes

FILES = [{"name": "system.yaml", "text": "schema: tiercast/2\n"}]
BODIES = {
    "nothing": {},
    "files": {"files": FILES},
    "source.files": {"source": {"files": FILES}},
    "source.draft": {"source": {"draft": "d-7f3a"}},
    "source.revision": {"source": {"revision": 1}},
}
SOURCES = {"source.files", "source.draft", "source.revision"}
ACCEPTED = {
    base.Verb.UPLOAD: {"files", "source.files"},
    base.Verb.VALIDATE: {"files", *SOURCES},
    base.Verb.DIFF: {"nothing", *SOURCES},
}
described = functools.cache(openapi.document)


def is_accepted(route, body):
    try:
        build.request(route, parameters.RequestParts(media_type=parameters.JSON, body=json.dumps(body).encode()))
    except errors.TiercastError:
        return False
    return True


@pytest.mark.parametrize(
    "route", [route for route in routes.ROUTES if route.body is routes.Body.DOCUMENT], ids=lambda route: route.verb
)
def test_the_description_allows_exactly_the_forms_that_a_route_accepts(route):
    content = described()["paths"][route.path]["post"]["requestBody"]["content"]
    schema = {**content["application/json"]["schema"], "components": described()["components"]}
    validator = jsonschema_rs.Draft202012Validator(schema)
    allowed = {form for form, body in BODIES.items() if validator.is_valid(body)}
    accepted = {form for form, body in BODIES.items() if is_accepted(route, body)}
    assert allowed == accepted == ACCEPTED.get(route.verb, SOURCES)


@pytest.mark.parametrize("name", ["Upload", "Validate"])
def test_a_generated_client_can_send_a_source_without_files(name):
    schema = described()["components"]["schemas"][name]
    assert (schema["required"], next(iter(schema["properties"]))) == ([], "files")
