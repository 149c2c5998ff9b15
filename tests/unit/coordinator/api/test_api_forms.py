"""From path, query and body to a request: every form is either understood or rejected with the expected form."""

import json
import re
from typing import Any

import hypothesis
import pytest
from hypothesis import strategies

from coordinator.api.requests import build, parameters
from tiercast import errors
from tiercast.api import base, routes
from tiercast.common import limits

DOCUMENT = "schema: tiercast/1\ngeneral: {master_domain: acme}\n"


def given(body: Any = None, **parts: Any) -> parameters.RequestParts:
    if body is not None:
        parts |= {"body": json.dumps(body).encode(), "media_type": parameters.JSON}
    return parameters.RequestParts(**parts)


def raw(**parts: Any) -> parameters.RequestParts:
    return parameters.RequestParts(**{"media_type": "application/yaml", "body": DOCUMENT.encode(), **parts})


def built(verb: str, form: parameters.RequestParts) -> Any:
    return build.request(routes.BY_VERB[base.Verb[verb]], form)


def test_files_can_be_uploaded_as_json() -> None:
    uploaded = built("UPLOAD", given({"files": [{"name": "a.yaml", "text": DOCUMENT}], "message": "why"}))
    assert uploaded == base.Upload((base.File("a.yaml", DOCUMENT),), "why")


def test_a_put_needs_a_value_even_if_that_is_empty() -> None:
    assert built("KV_PUT", given({"key": "a", "value": ""})).key == "a"
    assert built("KV_TXN", given({"success": [{"op": "put", "key": "a", "value": ""}, {"op": "get", "key": "a"}]}))
    for verb, body in (("KV_PUT", {"key": "a"}), ("KV_TXN", {"failure": [{"op": "put", "key": "a"}]})):
        with pytest.raises(errors.UsageError, match="no value"):
            built(verb, given(body))


def test_the_document_itself_can_be_uploaded() -> None:
    assert built("UPLOAD", raw(query={"name": "a.yaml", "message": "why"})) == base.Upload(
        (base.File("a.yaml", DOCUMENT),), "why"
    )


def test_a_json_document_is_distinguished_from_a_request_about_one() -> None:
    text = '{"schema": "tiercast/1"}'
    validated = built("VALIDATE", parameters.RequestParts(media_type=parameters.JSON, body=text.encode()))
    assert validated.files == (base.File("document.json", text),)


def test_what_to_apply_may_be_a_draft() -> None:
    applied = built("APPLY", given({"source": {"draft": "d-7f3a"}, "if_revision": 41, "message": "why"}))
    assert applied == base.Apply(source=base.Source(draft="d-7f3a"), if_revision=41, message="why")


def test_the_etag_says_what_the_active_revision_must_be() -> None:
    applied = built("APPLY", raw(if_match='"2.41"', query={"dry_run": "true"}))
    assert (applied.if_generation, applied.if_revision, applied.dry_run) == (2, 41, True)


def test_a_rollback_needs_no_body() -> None:
    assert built("ROLLBACK", parameters.RequestParts(if_match='"1.42"')) == base.Rollback(
        if_revision=42, if_generation=1
    )


@pytest.mark.parametrize(
    ("which", "shown"),
    [
        ("active", base.Show()),
        ("42", base.Show(revision=42)),
        ("d-7f3a", base.Show(draft="d-7f3a")),
    ],
)
def test_a_revision_is_a_number_a_draft_or_the_active_one(which: str, shown: base.Show) -> None:
    assert built("SHOW", parameters.RequestParts(path={"revision": which})) == shown


def test_a_document_saved_by_an_editor_of_windows_is_a_document_all_the_same() -> None:
    for media_type, text in (
        (parameters.JSON, '{"schema":\n"tiercast/1"}'),
        ("application/yaml", "schema: x\n"),
    ):
        saved = b"\xff\xfe" + text.replace("\n", "\r\n").encode("utf-16-le")
        request = built("UPLOAD", parameters.RequestParts(media_type=media_type, body=saved))
        assert [file.text for file in request.files] == [text]


def test_waiting_is_bounded() -> None:
    request = built("ROLLOUT", parameters.RequestParts(path={"rollout": "ro-7"}, query={"index": "9", "wait": "5m"}))
    assert request == base.WaitRollout(rollout="ro-7", index=9, wait_s=limits.HTTP_WAIT_S, by_site=True)


def test_a_page_of_the_history_is_bounded() -> None:
    assert built("HISTORY", parameters.RequestParts(query={"limit": "999999"})).limit == 500


@pytest.mark.parametrize(
    ("form", "code", "expected_text"),
    [
        (
            lambda: built("UPLOAD", given(["no"])),
            "syntax",
            "invalid request body: Expected `object`, got `array`",
        ),
        (
            lambda: built("UPLOAD", parameters.RequestParts(media_type=parameters.JSON, body=b"{")),
            "syntax",
            "invalid request body",
        ),
        (
            lambda: built("UPLOAD", parameters.RequestParts(media_type=parameters.JSON, body=b'"\xff"')),
            "syntax",
            "the request body is not UTF-8 (line 1, column 2)",
        ),
        (lambda: built("UPLOAD", given({"fils": []})), "syntax", "invalid request body"),
        (
            lambda: built("UPLOAD", given({"files": [{"name": 1, "text": ""}]})),
            "syntax",
            "$.files[0].name",
        ),
        (
            lambda: built("UPLOAD", raw(body=b"a: \xff")),
            "syntax",
            "the request body is not UTF-8 (line 1, column 4)",
        ),
        (lambda: built("UPLOAD", raw(media_type="image/png")), "media_type", "media type 'image/png'"),
        (lambda: built("UPLOAD", raw(media_type="")), "media_type", "media type 'none'"),
        (lambda: built("ENROLL", raw()), "media_type", "media type 'application/yaml'"),
        (lambda: built("PLAN", given({"source": {}})), "usage", "but it contains 0"),
        (
            lambda: built("APPLY", given({"source": {"draft": "d-1", "revision": 4}})),
            "usage",
            "but it contains 2",
        ),
        (
            lambda: built("APPLY", raw(if_match="abc")),
            "usage",
            "If-Match contains an invalid ETag: 'abc'",
        ),
        (
            lambda: built("APPLY", raw(query={"dry_run": "maybe"})),
            "usage",
            "dry_run must be true or false",
        ),
        (
            lambda: built("HISTORY", parameters.RequestParts(query={"limit": "-1"})),
            "usage",
            "limit must be a whole number, not '-1'",
        ),
        (
            lambda: built("SHOW", parameters.RequestParts(path={"revision": "0"})),
            "not_found",
            "invalid revision '0'",
        ),
        (
            lambda: built("SHOW", parameters.RequestParts(path={"revision": "../x"})),
            "not_found",
            "invalid revision '../x'",
        ),
        (
            lambda: built("DESCRIBE", parameters.RequestParts(path={"server": "a\nb"})),
            "not_found",
            "invalid server",
        ),
        (
            lambda: built("ROLLOUT", parameters.RequestParts(path={"rollout": "r"}, query={"wait": "soon"})),
            "usage",
            "not a duration",
        ),
        (lambda: parameters.check_query_encoding("key=app/%FF&prefix"), "syntax", "is not valid UTF-8"),
        (lambda: parameters.validated_query({"sit": ["a"]}, ("site",)), "usage", "unknown parameter 'sit'"),
        (
            lambda: parameters.validated_query({"site": ["a", "b"]}, ("site",)),
            "usage",
            "site is given 2 times",
        ),
    ],
)
def test_a_malformed_form_is_rejected_with_the_cause(form: Any, code: str, expected_text: str) -> None:
    with pytest.raises(errors.TiercastError) as caught:
        form()
    assert caught.value.code == code
    assert expected_text in caught.value.message


def test_a_misspelt_parameter_is_shown_its_neighbour() -> None:
    with pytest.raises(errors.UsageError) as caught:
        parameters.validated_query({"not_convergd": ["true"]}, ("site", "not_converged"))
    assert caught.value.hint == "did you mean 'not_converged'?"


def test_json_nested_without_end_is_refused() -> None:
    bomb = b'{"files":' + b"[" * 100_000
    with pytest.raises(parameters.MalformedBodyError):
        built("UPLOAD", parameters.RequestParts(media_type=parameters.JSON, body=bomb))


@hypothesis.given(
    strategies.sampled_from(routes.ROUTES),
    strategies.binary(max_size=64),
    strategies.sampled_from(["", parameters.JSON, "text/yaml", "text/plain"]),
    strategies.text(max_size=12),
)
def test_no_form_breaks_a_builder(route: routes.Route, body: bytes, media_type: str, text: str) -> None:
    path = dict.fromkeys(re.findall(r"\{(\w+)\}", route.path), text)
    form = parameters.RequestParts(
        path=path, query=dict.fromkeys(route.query, text), body=body, media_type=media_type, if_match=text
    )
    try:
        made = build.request(route, form)
    except errors.TiercastError as error:
        assert error.message  # noqa: PT017 either outcome is good; anything else is not
    else:
        assert isinstance(made, route.request)


@pytest.mark.parametrize("verb", ["KV_KEEPALIVE", "KV_REVOKE"])
def test_a_lease_id_in_the_path_may_have_63_bits(verb: str) -> None:
    for lease in (1, 2**56 - 1, 2**63 - 1):
        assert built(verb, given(path={"lease": str(lease)})).lease == lease
    with pytest.raises(errors.NotFoundError):
        built(verb, given(path={"lease": str(2**63)}))
