"""A file template writes what its author meant, or validation says why it cannot."""

import json
import re

import pytest

from tests.support.source_documents import TEXT, check_text
from tiercast_core.document import expansion

DB = "{% set db = roles(like='pg') | first %}"
VARIABLES = "{release: 3.10, broken: [3.1], fee: 1.50, fees: [1.5], debug: false, site: {name: Acme}}"


def document(template, variables):
    role = (
        '{type: process, run_on: {site_labels: {ring: pilot}}, name: "{server}-app", params: {command: [app], '
        f"secrets: {{db: {{from: db}}}}, files: {{f: {{template: {json.dumps(template)}}}}}}}, variables: {variables}}}"
    )
    return TEXT.replace("roles: {mic1:", f"roles: {{app: {role}, mic1:")


def checked(template, variables="{}"):
    return check_text(document(template, variables))


def file_of(result):
    return expansion.expand(result.document).roles["b002-a-app"].params["files"]["f"]


def rendered(template, variables="{}"):
    result = checked(template, variables)
    assert result.findings == ()
    return file_of(result)


@pytest.mark.parametrize(
    ("template", "text"),
    [
        ("ssl {% if true %}on{% endif %}\nport 80\n", "ssl on\nport 80\n"),
        ("  {% if true %}a{% endif %}\nb {# note #}\nc", "  a\nb \nc"),
        ("a\n  {% if true %} {# note #}  \nb\n\t{% endif %}", "a\nb\n"),
        ("{% set x = [\n1] %}\n{# one\ntwo #}\n\na", "\na"),
        ("{% raw %}\n{{ a }}\n{% endraw %}\nb", "{{ a }}\nb"),
        ("a\n{%- if true -%}\n  b\n{% endif +%}\nc", "ab\n\nc"),
        ("{% if true %}\r\na {% if true %}b{% endif %}\r\n{% endif %}\r\n", "a b\n"),
        ("n=${#array[@]} ${#}\necho\n{# note #}\n${#{{ 'a' }}}", "n=${#array[@]} ${#}\necho\n${#a}"),
        ("5 ${# dollars #}", "5 $"),
        ("{% macro m(a=1) %}up {{ a }}{% endmacro %}\n#!/bin/sh\n{{ m() }}", "#!/bin/sh\nup 1"),
        ("  {% set a %}x\ny{% endset %}\n{{ a }}", "x\ny"),
        ("l:\n  {% for i in 'ab' %}- {{ i }}\n  {% endfor %}\nb", "l:\n  - a\n  - b\nb"),
        ("  {% for i in 'abc' %}{% if i != 'b' %}- {{ i }}\n  {% endif %}{% endfor %}\n", "  - a\n  - c\n"),
        ("  {% if false %}a\n  {% endif %}\nb", "b"),
        ("  {% if true %}a\n  {% else %}b\n  {% endif %}\nc", "  a\nc"),
        ("  {% if false %}a\n  {% else %}b\n  {% endif %}\nc", "  b\nc"),
        ("x = {% if false %}1\n  {% else %}2\n  {% endif %}\nc", "x = 2\nc"),
        ("  {% for i in 'ab' %}{{ i }},\n  {% endfor %}c", "  a,\n  b,\n  c"),
        ("  {% for i in 'ab' %}{{ i }},\n  {%- endfor %}\n", "  a,b,"),
    ],
)
def test_only_a_line_of_tags_disappears(template, text):
    assert rendered(template) == text


@pytest.mark.parametrize(
    ("template", "variables", "text"),
    [
        (
            "{{ fee }} {{ fee * 2 }} {{ fee + 1 }} {{ fee > 1 }} {{ fee is number }}",
            "{fee: 1.50}",
            "1.50 3.0 2.5 true true",
        ),
        ("{{ 'on' if off else 'off' }}", "{off: 0.00}", "off"),
        (
            "{{ p | max }} {{ p | sort | join(',') }} {{ p | tojson }}",
            "{p: [10.50, 9.90]}",
            "10.50 9.90,10.50 [10.50, 9.90]",
        ),
        (
            "{{ v == '1.10' }} {{ 'v' + v }} {{ v.split('.')[1] }} {{ {'1.10': 'a'}[v] }}",
            "{v: 1.10}",
            "true v1.10 10 a",
        ),
        (
            "{{ m.zip }} {{ m.zip + 1 }} {{ m.zip[:2] }} {{ m | tojson }}",
            "{m: {zip: 01234}}",
            '01234 1235 01 {"zip": "01234"}',
        ),
        ("{{ missing | default(2.50) }} {{ '%s %.1f' % (2.50, 2.50) }}", "{}", "2.50 2.50 2.5"),
        (
            "{{ 2.5 | round }} {{ 2.675 | round(2) }} {{ (1.1 * 3) | round(1, 'ceil') }} {{ 7 | round }}",
            "{}",
            "3.0 2.68 3.3 7",
        ),
        ("{{ a | bool }} {{ b | bool }} {{ 0 | bool }}", "{a: no, b: On}", "false true false"),
        ("{{ 'x=' ~ true }} {{ [true, 1] | join(',') }}", "{}", "x=true true,1"),
        (
            "{{ api.keys }} {% for k, v in api.items() %}{{ k }}{% endfor %}",
            "{api: {keys: a, items: b}}",
            "a itemskeys",
        ),
        ("{{ api.values is defined }} {{ api['get'] | default('-') }}", "{api: {}}", "false -"),
        (
            "{{ vars.name }} {{ server }} {{ server.name }} {{ role.server }}",
            "{name: a, server: db}",
            "a db b002-a b002-a",
        ),
        (
            "{{ roles | join }} {{ roles(like='pg') | first }} {{ site.name }}",
            "{roles: [a], site: {name: b}}",
            "a b002-pg b",
        ),
        ("{{ offset | int | tojson }} {{ m | tojson }}", "{offset: +2, m: {zone: +0100}}", '2 {"zone": "+0100"}'),
        ("{{ phone | tojson }} {{ mode | int(base=8) }}", "{phone: +4930123, mode: 0644}", '"+4930123" 420'),
        ("{{ ports }} {{ q.items() | urlencode }}", "{ports: [80, 443], q: {a: 1, b: 2}}", "[80, 443] a=1&b=2"),
        (
            "{{ log != 'off' }} {{ e.items() | sort | first | last }}",
            "{log: '{state}/x', e: {a: '{state}'}}",
            "true {state}",
        ),
        ("{{ host | upper }} {{ host == 'b002.lan' }}", "{host: '{site}.lan'}", "B002.LAN true"),
    ],
)
def test_a_value_has_the_meaning_that_its_author_expects(template, variables, text):
    assert rendered(template, variables) == text


@pytest.mark.parametrize(
    "expression",
    [
        *("{}.keys", "'a'.upper", "roles", "vars", "self", "namespace()", "none", "(1).real", "[range]"),
        *("'%s' | format(range)", "{}.items()", "'maybe' | bool"),
    ],
)
def test_only_data_is_printed(expression):
    assert [finding.severity for finding in checked("{{ " + expression + " }}").findings] == ["error"]


@pytest.mark.parametrize(
    "expression",
    [
        *("db.port | int", "db.port + 1", "db.port * 2", "db.port > 1", "'%9s' % db.port", "db.address | length"),
        *("db.address | replace('.', '-')", "db.address.split('.')[0]", "db.address[:2]", "':' in db.address"),
        *("('x' ~ db.address) | upper", "'{secret_value:db}' | tojson | urlencode", "'{var:tax}' | int"),
        *("'{state}' | replace('/', '-')", "'{state}'.startswith('/')", "'a:{port:pg}'.split(':')[1]"),
    ],
)  # fmt: skip
def test_an_operation_on_a_placeholder_is_rejected_if_the_file_is_certainly_wrong(expression):
    (finding,) = checked(DB + "{{ " + expression + " }}").findings
    assert (finding.severity, "cannot be applied to {" in finding.message) == ("error", True), finding


@pytest.mark.parametrize(
    ("expression", "text"),
    [
        ("db.port == 5432", "false"),
        ("db.address.startswith('10.')", "false"),
        ("db.address in ['10.1.2.12']", "false"),
        ("db.address == role.address", "false"),
        ("[db] | map(attribute='address') | unique | first", "{address:b002-pg}"),
        ("[db] | selectattr('port', 'eq', 5432) | length", "0"),
        ("{'a': 1}.get(db.address, 2)", "2"),
        ("'{secret_value:db}' | trim", "{secret_value:db}"),
        ("'{secret_value:db}' | lower", "{secret_value:db}"),
        ("'{state}/shop.log'.split('/')[-1]", "shop.log"),
        ("'{state}' | length > 0", "true"),
        ("'pg://{address:pg}/shop'.split(':')[0]", "pg"),
        ("site.labels.get('zone') | lower == 'a'", "false"),
        ("['a', true]", "['a', True]"),
        ("{'a': 1}", "{'a': 1}"),
        ("release in broken", "false"),
        ("release == 3.1", "false"),
        ("fee == 1.5", "true"),
        ("fee == fees[0]", "true"),
        ("fee in fees", "true"),
        ("[fee, fees[0]] | unique | list | length", "1"),
    ],
)
def test_an_expression_that_may_be_wrong_causes_a_warning_about_its_line(expression, text):
    result = checked(DB + "\n{{ " + expression + " }}", VARIABLES)
    ((severity, message),) = {(one.severity, one.message[:6]) for one in result.findings if "template" in one.message}
    assert (severity, message, file_of(result)) == ("warning", "line 2", text)


@pytest.mark.parametrize(
    ("expression", "text"),
    [
        ("'%s:%04d' | format(db.address, 80)", "{address:b002-pg}:0080"),
        ("db.address | urlencode", "{address:b002-pg}"),
        ("'%s:%s' % (db.address, db.port)", "{address:b002-pg}:{port:b002-pg}"),
        ("('http://' + db.address) | replace('http://', 'https://')", "https://{address:b002-pg}"),
        ("('http://' ~ db.address).startswith('https')", "false"),
        ("db.address != '' and db.address != 'none'", "true"),
        ("([db] | sort(attribute='name') | first).port | default(1)", "{port:b002-pg}"),
        ("'a b{secret_value:db}' | urlencode", "a%20b{secret_url:db}"),
        ("{'p': '{secret_value:db}'} | urlencode", "p={secret_url:db}"),
        (
            "{'p': ['{secret_value:db}', db.address]} | tojson",
            '{"p": ["{secret_json:db}", "{address:b002-pg}"]}',
        ),
    ],
)
def test_an_operation_that_is_right_for_every_value_is_allowed(expression, text):
    assert rendered(DB + "{{ " + expression + " }}") == text


@pytest.mark.parametrize("address", ["db.example", '"{var:tax}.example"'])
@pytest.mark.parametrize(
    ("expression", "is_doubtful"),
    [
        ("db.address == 'db.example'", True),
        ("'example' in db.address", True),
        ("db.address | replace('example', 'test')", True),
        ("'{address:{site}-pg}' == 'db.example'", True),
        ("db.port == 'none' or role.address == 'db.example'", False),
        ("('http://' + db.address) | replace('http://', 'https://')", False),
    ],
)
def test_an_operation_on_letters_causes_a_warning_only_if_the_address_is_a_dns_name(address, expression, is_doubtful):
    text = document(DB + "{{ " + expression + " }}", "{}")
    assert check_text(text).findings == ()
    findings = check_text(text.replace("10.1.2.12", address)).findings
    assert [(one.severity, one.message[:6]) for one in findings] == [("warning", "line 1")] * is_doubtful


@pytest.mark.parametrize(
    "template",
    [
        "{% if debug %}on{% endif %}",
        "{{ 'on' if not debug else 'off' }}",
        "{% if false or debug %}on{% endif %}",
        "{{ debug == false }}",
        "{{ [debug] | select | length }}",
        "{{ debug }} {#FSNAME}\n{# note #}",
    ],
)
def test_a_probable_mistake_causes_a_warning(template):
    assert [finding.severity for finding in checked(template, "{debug: no}").findings] == ["warning"]


def test_a_string_method_counts_towards_the_limit_of_steps():
    template = "{% set a, b = 'a' * 60000, 'b' * 60000 %}{% for i in range(2) %}{{ a.strip(b) | length }}{% endfor %}"
    assert [finding.rule for finding in checked(template).findings] == ["S19"]


@pytest.mark.parametrize(
    ("expression", "value", "text", "number"),
    [("a | tojson", "+49", '"+49"', "49"), ("[a] | tojson", "+999999", '["+999999"]', "[999999]")],
)
def test_a_number_that_loses_its_plus_sign_causes_a_warning_with_the_lines_that_settle_it(
    expression, value, text, number
):
    result = checked("{{ " + expression + " }}", f"{{a: {value}}}")
    (warning,) = result.findings
    assert (file_of(result), warning.severity) == (number, "warning")
    for written, expected in zip(re.findall(r"`a: (.*?)`", warning.hint), (text, number), strict=True):
        settled = checked("{{ " + expression + " }}", f"{{a: {written}}}")
        assert (file_of(settled), settled.findings) == (expected, ())


def test_the_warning_about_a_plus_sign_names_the_item_of_a_list():
    (warning,) = checked("{{ codes | tojson }}", "{codes: [1, +49]}").findings
    assert '`"+49"` at roles.app.variables.codes' in warning.hint


def test_a_plus_sign_that_is_only_printed_causes_no_warning():
    assert rendered("{{ dial }}", "{dial: +49}") == "+49"
