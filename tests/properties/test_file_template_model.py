"""Generated file templates render as a simple line-by-line model predicts."""

import json

import hypothesis
from hypothesis import strategies

from tests.support.source_documents import TEXT, check_text
from tiercast_core.document import expansion

VARIABLES = "{fee: 1.50, zero: 0.00, code: 007, tls: true, api: {keys: k, items: [a, b]}, server: db}"
PRINTED = {
    **{"fee": "1.50", "fee * 2": "3.0", "code": "007", "code + 1": "8", "tls": "true", "server": "db"},  # noqa: PIE800 two rows
    **{"api.keys": "k", "api.items | join": "ab", "'' ~ zero": "0.00", "''": "", "role.site": "hq"},  # noqa: PIE800 as above
}
CONDITIONS = {"tls": True, "zero": False, "fee > 1": True, "'no' | bool": False, "api.get is defined": False}
LOOPS = {"api.items": 2, "[]": 0, "range(3)": 3}

# A piece of a line is its source, its output, and whether it consists only of tags and spaces.
spaces = strategies.sampled_from([" ", "\t", "  "]).map(lambda text: (text, text, True))
words = strategies.sampled_from(["ssl", "é", "a;", "${#a[@]}", "# b", "100% "]).map(lambda text: (text, text, False))
expressions = strategies.sampled_from(sorted(PRINTED)).map(lambda text: (f"{{{{ {text} }}}}", PRINTED[text], False))
tags = strategies.sampled_from(["{# note #}", "{# two\nlines #}", "{% set x = 1 %}"]).map(lambda text: (text, "", True))
blocks = strategies.sampled_from(
    [(f"{{% if {text} %}}", "{% endif %}", int(holds)) for text, holds in CONDITIONS.items()]
    + [(f"{{% for item in {text} %}}", "{% endfor %}", count) for text, count in LOOPS.items()]
)


def joined(pieces):
    return (
        "".join(piece[0] for piece in pieces),
        "".join(piece[1] for piece in pieces),
        all(piece[2] for piece in pieces),
    )


def inline_block(block, pieces):
    (start, end, repeats), (source, output, is_blank) = block, joined(pieces)
    return start + source + end, output * repeats, is_blank


def line(pieces):
    source, output, is_blank = joined(pieces)
    return source + "\n", "" if is_blank and source.strip() else output + "\n", False


def block_of_lines(block, indent, body):
    (start, end, repeats), (source, output, _) = block, joined(body)
    return f"{indent}{start}{indent}\n{source}{indent}{end}\n", output * repeats, False


pieces = strategies.recursive(
    spaces | words | expressions | tags,
    lambda inner: strategies.builds(inline_block, blocks, strategies.lists(inner, max_size=3)),
    max_leaves=4,
)
lines = strategies.recursive(
    strategies.lists(pieces, max_size=4).map(line),
    lambda inner: strategies.builds(
        block_of_lines, blocks, strategies.sampled_from(["", "  "]), strategies.lists(inner, max_size=3)
    ),
    max_leaves=4,
)


@hypothesis.given(strategies.lists(lines, min_size=1, max_size=4).map(joined))
def test_a_template_renders_as_the_model_predicts(template):
    source, output, _ = template
    params = f"{{command: [app], files: {{f: {{template: {json.dumps(source)}}}}}}}"
    text = TEXT.replace(
        "roles: {mic1:", f"roles: {{app: {{type: process, variables: {VARIABLES}, params: {params}}}, mic1:"
    )
    result = check_text(text.replace("hq1: [mic1,", "hq1: [app, mic1,"))
    assert result.valid, result.findings
    assert expansion.expand(result.document).roles["app"].params["files"]["f"] == output
