"""A program receives each value as its author wrote it."""

import pytest

from tests.support.source_documents import TEXT, check_text
from tiercast_core.document import expansion


def compiled(kind, params):
    role = f'{{type: {kind}, run_on: {{site_labels: {{ring: pilot}}}}, name: "{{server}}-app", params: {params}}}'
    result = check_text(TEXT.replace("roles: {mic1:", f"roles: {{app: {role}, mic1:"))
    assert result.valid, result.findings
    return expansion.expand(result.document).roles["b002-a-app"].params


def test_numbers_and_booleans_in_the_texts_of_a_program_keep_their_spelling():
    params = compiled(
        "process",
        "{command: [app, 010, 3.10], environment: {PHONE: +4930123, DEBUG: False}, ready: {exec: [ok, 1e3], failures: "
        "3}, files: {a: 1.50, b: {text: 007, mode: 0644}}, umask: 027}",
    )
    assert params == {
        "command": ["app", "010", "3.10"],
        "environment": {"PHONE": "+4930123", "DEBUG": "False"},
        "ready": {"exec": ["ok", "1e3"], "failures": 3},
        "files": {"a": "1.50", "b": {"text": "007", "mode": "0644"}},
        "umask": "027",
    }


@pytest.mark.parametrize(("written", "value"), [("0644", "0644"), ("+49", "+49"), ("3.10", "3.10"), ("10", 10)])
def test_the_default_of_a_job_parameter_keeps_its_spelling(written, value):
    params = compiled("job", f"{{command: [app], parameters: {{a: {{default: {written}}}}}}}")
    assert params["parameters"] == {"a": {"default": value}}


def test_a_site_that_overrides_an_inherited_program_keeps_the_spelling_too():
    text = """
    schema: tiercast/2
    templates: {shop: {type: process, params: {command: [shop]}}}
    site_templates: {branch: {roles: {till: {like: shop}}, structure: {a: [till]}}}
    sites:
      hq: {servers: {c1: 10.0.0.1}}
      b1: {like: branch, servers: {a: 10.1.0.1}, roles: {till: {params: {environment: {ZIP: 01234}}}}}
    """
    result = check_text(text)
    assert result.valid, result.findings
    assert expansion.expand(result.document).roles["b1-till"].params["environment"] == {"ZIP": "01234"}
