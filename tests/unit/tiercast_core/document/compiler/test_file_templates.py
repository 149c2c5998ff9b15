"""Files in Jinja syntax, and the limits of their sandbox."""

import pytest

from tests.support.source_documents import TEXT, check, check_text, compiled, only_finding, roles, shop
from tiercast_core.document import active_references, expansion, standby
from tiercast_core.document.compiler import sandbox

VARIABLES = {"variables": {"zones": {"b": [1, 2], "a": [3]}, "debug": False}}


def file(template, **attributes):
    return shop(files={"a.conf": {"template": template, **attributes}})


@pytest.mark.parametrize(
    ("template", "text"),
    [
        (
            "{% for s in roles(like='shop') %}\n{{ s.name }} {{ s.address }}\n{% endfor %}\n",
            "b002-shop1 {address}\nb002-shop2 10.1.2.12\n",
        ),
        (
            "{% if site.labels.get('ring') == 'pilot' %}new{% else %}old{% endif %} {{ tax }} {{ vars.debug }}",
            "new 7 false",
        ),
        ("{% for k, v in zones.items() %}{{ k }}={{ v | join(',') }};{% endfor %}", "a=3;b=1,2;"),
        ("{{ roles(like='pg', site='*') | map(attribute='address') | join(' ') }}", "10.1.1.12 10.1.2.12"),
        (
            "{{ site.roles | selectattr('type', 'eq', 'ic') | map(attribute='port') | first }} {files} {var:tax}",
            "7402 {files} 7",
        ),
        ("{% macro m(x) %}<{{ x }}>{% endmacro %}{{ m(server.name) ~ missing | default('!') }}", "<b002-a>!"),
        (
            (
                "{% set ns = namespace(n=0) %}{% for i in range(4) %}{% set ns.n = ns.n + i %}{% endfor "
                "%}{{ '%03d' % ns.n }}"
            ),
            "006",
        ),
    ],
)
def test_a_template_is_rendered_for_each_role(template, text):
    variables = {name: value for name, value in VARIABLES["variables"].items() if name in template}
    assert roles(file(template), {"variables": variables})["b002-shop1"].running_params["files"] == {"a.conf": text}


@pytest.mark.parametrize("text", ["512M", ""])
def test_text_that_is_no_number_still_becomes_0_but_causes_a_warning(text):
    document = file(f"{{{{ '{text}' | int }}}} {{{{ missing | default('') | int }}}} {{{{ 'x' | int(1) }}}}")
    assert only_finding(document).severity == "warning"
    expanded = expansion.expand(check(document).document)
    assert expanded.roles["b002-shop1"].running_params["files"] == {"a.conf": "0 0 1"}


def test_json_and_base64_are_converted_unless_the_value_is_filled_in_later():
    document = file("""{{ ('[1, "eA=="]' | fromjson)[1] | b64decode | b64encode }}""")
    assert roles(document)["b002-shop1"].running_params["files"] == {"a.conf": "eA=="}
    assert only_finding(file("{{ role.address | b64encode }}")).severity == "error"


def test_a_search_in_a_long_list_is_cheap_and_still_sees_the_values_of_placeholders(monkeypatch):
    monkeypatch.setattr(sandbox, "STEPS", 30_000)
    names = "{% set names = range(600) | map('string') | list %}"
    loop = "{% for name in names if name not in names %}x{% endfor %}{{ site.name in names + ['{site}'] }}"
    assert roles(file(names + loop))["b002-shop1"].running_params["files"] == {"a.conf": "true"}


def test_a_template_keeps_the_attributes_of_its_file():
    assert roles(file("{{ tax }}", mode="0644"))["b002-shop1"].params["files"] == {
        "a.conf": {"text": "7", "mode": "0644"}
    }


def test_an_address_in_a_template_follows_the_active_instance():
    expanded = expansion.expand(
        compiled(
            file("{{ roles(like='pg')[0].address }}"),
            "templates: {pg: {params: {standby: [x], synced: [synced], standby_on: a}}}",
        )
    )
    active = {"b001-pg": standby.Instance("b001-a", "b001-pg")}
    role = active_references.resolve(expanded, expanded.roles["b001-shop2"], active)
    assert role.running_params["files"] == {"a.conf": "10.1.1.11"}


@pytest.mark.parametrize(
    ("line", "word"),
    [
        ("x {{ taxx }}", "taxx }}"),
        ("x {{ tax | uper }}", "uper }}"),
        ("{% endif %}", "{% endif %}"),
        ("{{ 1 / 0 }}", "{{ 1 / 0 }}"),
    ],
)
def test_an_error_points_into_the_template(line, word):
    text = TEXT.replace(
        "  shop: {type",
        f"""  shop:
    type: process
    params:
      command: [shop]
      files:
        a.conf:
          template: |
            {{{{ tax }}}}
            {line}
  unused: {{type""",
    )
    (error,) = check_text(text).findings
    assert text.split("\n")[error.line - 1][error.column - 1 :] == word


@pytest.mark.parametrize(
    "template",
    [
        "{% for a in range(9999) %}{% for b in range(9999) if false %}{% endfor %}{% endfor %}",
        "{% for a in range(9999) %}0123456789{% endfor %}",
        "{{ 'x' * 10**10 }}",
        "{{ 9 ** (9 ** 9) }}",
        "{{ range(10**10) }}",
        "{{ '%9999999999d' % 1 }}",
        "{{ 'x' | indent(10**10, true) }}",
        "{{ ('x' * 60000) | replace('x', 'y' * 60000) }}",
        "{{ range(9000) | join('y' * 40000) }}",
        "{% set n = namespace(s='x') %}{% for i in range(99) %}{% set n.s = n.s ~ n.s %}{% endfor %}",
        "{% set n = namespace(s=1) %}{% for i in range(99) %}{% set n.s = [n.s, n.s] %}{% endfor %}",
        "{% macro m() %}{{ m() }}{% endmacro %}{{ m() }}",
        "{{ " + "(" * 3000 + "1" + ")" * 3000 + " }}",
    ],
    ids=lambda template: template[:60],
)
def test_a_template_that_needs_too_much_is_rejected(template, monkeypatch):
    monkeypatch.setattr(sandbox, "STEPS", 100_000)
    assert only_finding(file(template)).rule == "S19"


@pytest.mark.parametrize(
    "template",
    [
        "{{ site.__class__ }}",
        "{{ role._context }}",
        "{{ 'x'.ljust(9) }}",
        "{{ '{}'.format(1) }}",
        "{% include 'a' %}",
        "{{ lipsum() }}",
        "{{ env('HOME', '') }}",
    ],
)
def test_a_template_can_use_only_what_is_offered(template):
    assert only_finding(file(template)).rule == "S08"
