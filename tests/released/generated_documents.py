"""Generates source documents whose file templates combine values, operations and layouts."""

import json
from typing import NamedTuple

DOCUMENT = """\
schema: tiercast/2
general: {master_domain: acme}
domains: {acme: {fqdn: acme.example}}
variables: {@variables}
templates:
  shop: {type: process, params: {command: [shop, "{var:tax}"], ready: {tcp: 8000}, environment: {TAX: "{var:tax}"}}}
site_templates:
  branch:
    type: communication
    domains: [acme]
    roles:
      ic: {type: ic}
      pg: {type: process, params: {command: [postgres], ready: {tcp: 5432}}}
      shop: {like: shop, params: {secrets: {db: {from: db}}, files: {f: {template: @template}}}}
      sum: {type: process, params: @params}
    structure: {a: [ic, shop, sum], b: [pg]}
sites:
  hq: {type: master, domains: [acme]}
  b1: {like: branch, labels: {ring: pilot}, variables: {@own}, servers: {a: 10.1.0.1, b: 10.1.0.2}}
servers: {c1: {interfaces: {lan: 10.0.0.1}}}
roles: {mic1: {type: mic}, dc1: {type: dc}, ws1: {type: ws}, ic1: {type: ic}}
structure: {hq: {c1: [mic1, dc1, ws1, ic1]}}
"""
VALUES = {
    "text": ("shop", "'a b'", "''", "no", "'Grüße/x'", "'1.10'"),
    "number": ("7", "0", "-3", "2.5", "3.1"),
    "spelled": ("1.50", "3.10", "0644", "+4930123", "+2", "7.50", "0x1F", "1e3", "0.00"),
    "boolean": ("true", "False"),
    "list": ("[80, 443]", "[b, a, b]", "[]", "[true, x]", "[3.1, 3.2]"),
    "spelled list": ("[1.10, 1.1]", "[007, 7]"),
    "map": ("{b: 1, a: x}", "{}", "{a: [1], c: true}"),
    "place": ("'{site}.lan'", "'/srv/{server}/{role}'"),
    "late": ("'{state}/shop.log'", "'postgres://{address:pg}:{port:pg}/shop'", "'{port:pg}'", "'{address}'"),
    "late map": ("{A: '{state}', B: x}",),
    "secret": ("'{secret_value:db}'",),
}
"""The values of the variables `x` and `y`, by kind."""
EXPRESSIONS = (
    *(f"x | {name}" for name in ("abs", "capitalize", "count", "default('-', true)", "dictsort", "first", "float")),
    *(f"x | {name}" for name in ("indent", "int", "int(base=8)", "items | list", "join(',')", "last", "length > 0")),
    *(f"x | {name}" for name in ("list", "lower", "map('string') | join", "max", "min", "replace('s', 'z')")),
    *(f"x | {name}" for name in ("reverse", "select | list", "sort", "string", "title", "tojson", "trim", "unique")),
    *("x | upper", "x | urlencode", "x.items() | sort", "x.items() | urlencode", "x.get('z') | lower == 'a'"),
    *("x", "x ~ y", "x + y", "x * 2", "x - 1", "x / 2", "-x", "'%s' % x", "'%s-%s' | format(x, y)", "'%03d' % x"),
    *("x == y", "x != 'off'", "x == 3.1", "x == 1.5", "x < y", "x in y", "x in [y, 7]", "'o' in x", "not x", "x or y"),
    *("x[0]", "x[:2]", "x[-1]", "x.a", "x.split('/')[-1]", "x.split(':')[0]", "x.strip('/')", "x.upper()"),
    *("x.startswith('p')", "x.endswith('.log')", "x is string", "x is number", "x is mapping", "[x, y]", "2.50"),
    *("site.labels.get('zone') | lower == 'a'", "site.name", "server", "roles(type='process') | map(attribute='name')"),
)  # fmt: skip
LAYOUTS = {
    "inline": "v = {{ @ }}\n",
    "lines of tags": "a\n  {% if @ %}\n  yes\n  {% else %}\n  no\n  {% endif %}\n{# note #}\nb\n",
    "trimmed": "a\n  {%- set v = @ -%}\n  {{ v }}\n",
    "tag after text": "v {% if @ %}on{% endif %}\nport 80\n",
    "definition": "{% macro show(v) %}<{{ v }}>{% endmacro %}\n#!/bin/sh\n{{ show(@) }}\n",
    "tag before text": "l:\n  {% for i in range(2) %}- {{ @ }}\n  {% endfor %}\nb: 1\n",
}
OTHER_VARIABLES = ("", "", "", "site: {name: Acme}", "server: db")
PARAMETERS = (
    "{command: [sum]}",
    "{command: [sum, '{var:tax}', '{address:pg}'], environment: {A: '{var:tax}%', B: '{site}'}}",
    "{command: [sum], files: {g: {text: '{state} {var:tax}', placeholders: false}, h: '{var:tax} {{site}}'}}",
)


class Case(NamedTuple):
    kinds: frozenset[str]
    """The kinds of the values that the expression reads."""
    expression: str
    layout: str
    variables: str
    text: str


def case(rng):
    expression = rng.choice(EXPRESSIONS)
    layout = rng.choice(("inline",) * 6 + tuple(LAYOUTS))
    kinds = {name: rng.choice(list(VALUES)) for name in "xy"}
    values = [f"{name}: {rng.choice(VALUES[kind])}" for name, kind in kinds.items()]
    tax = f"tax: {rng.choice(VALUES['number'] + VALUES['spelled'] + VALUES['boolean'])}"
    shared, own = (tax, values[0]), (values[1], rng.choice(OTHER_VARIABLES))
    text = (
        DOCUMENT.replace("@variables", ", ".join(shared))
        .replace("@own", ", ".join(filter(None, own)))
        .replace("@params", rng.choice(PARAMETERS))
        .replace("@template", json.dumps(LAYOUTS[layout].replace("@", f"({expression})")))
    )
    words = "".join(c if c.isalnum() else " " for c in expression).split()
    used = frozenset(kind for name, kind in kinds.items() if name in words)
    return Case(used, expression, layout, ", ".join((*values, own[1])), text)
