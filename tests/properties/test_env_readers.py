"""Each accepted value of a `.env` file is what python-dotenv gives, and what the documentation of Compose describes."""

import io
import os
import random
import re

import dotenv
import pytest

from tiercast_cli.console.output import findings
from tiercast_cli.keys.settings import kv_file

ABOVE = {"A": "a1", "E": ""}
PIECES = [
    *("x", "A", "n", "t", "é", " ", " ", "\t", "#", " #", "=", ":", "-", "{", "}", "'", '"', "\\", "\\\\", "\n"),
    *(
        "$",
        "$$",
        "\\$",
        "$A",
        "$U",
        "${A}",
        "${A}",
        "${E}",
        "${U}",
        "${U:-",
        "${A:-",
        "${E:-",
        "${E-",
        "${A:?",
        "${A:+",
    ),
    *("${U:-d}", "${A:-d}", "${E:-d}", "\\'", '\\"', "\\n"),
]
ESCAPES = {"n": "\n", "r": "\r", "t": "\t", "\\": "\\", '"': '"', "$": "$$"}


def read_as_documented(written):
    """Follow the rules of Compose's pages on `.env` files and on interpolation, one character at a time."""
    if (quote := written.lstrip(" \t")[:1]) not in {"'", '"'}:
        return interpolate(written.split("\n", maxsplit=1)[0].split(" #", maxsplit=1)[0].strip())
    escapes, text, rest = ESCAPES if quote == '"' else {"'": "'"}, "", iter(written.lstrip(" \t")[1:])
    while (char := next(rest)) != quote:
        text += escapes.get(escaped := next(rest), char + escaped) if char == "\\" else char
    return interpolate(text) if quote == '"' else text


def interpolate(text):
    if not text:
        return ""
    if text.startswith("$$"):
        return "$" + interpolate(text[2:])
    if match := re.match(r"\$([A-Za-z_][A-Za-z0-9_]*)", text) or re.match(r"\$\{([A-Za-z_]+)\}", text):
        return ABOVE[match[1]] + interpolate(text[match.end() :])
    if not text.startswith("${"):
        return text[0] + interpolate(text[1:])
    head, name, colon, operator = re.match(r"(\$\{([A-Za-z_]+)(:?)([-+?]))", text).groups()
    ends = [end for end, char in enumerate(text) if char == "}"]
    end = next((one for one in ends if text.count("{", 0, one) == text.count("}", 0, one + 1)), ends[-1])
    inner, is_set = text[len(head) : end], bool(ABOVE.get(name)) if colon else name in ABOVE
    if operator == "+":
        value = interpolate(inner) if is_set else ""
    else:
        assert is_set or operator == "-"
        value = ABOVE[name] if is_set else interpolate(inner)
    return value + interpolate(text[end + 1 :])


def check_if_accepted(written):
    """Return the findings of a value that is rejected."""
    text = "".join(f"{name}={value}\n" for name, value in ABOVE.items()) + f"V={written}\nLAST=1\n"
    try:
        found = kv_file.to_keys(kv_file.read([(".env", text)])).texts
    except findings.InvalidError as error:
        return error.findings
    expected = dotenv.dotenv_values(stream=io.StringIO(text))
    assert found == {name: "null" if value is None else value for name, value in expected.items()}, written
    assert found["V"] == read_as_documented(written), written
    return ()


@pytest.mark.parametrize("seed", range(3))
def test_an_accepted_value_is_the_same_for_both_readers_and_so_is_each_advised_spelling(monkeypatch, seed):
    monkeypatch.setattr(os, "environ", {})
    source, accepted, advised = random.Random(seed), 0, 0
    for _ in range(600):
        quote = source.choice(["", "'", '"'])
        found = check_if_accepted(quote + "".join(source.choices(PIECES, k=source.randint(0, 5))) + quote)
        accepted += not found
        for spelling in re.findall(r"write V=(.*?)(?=; (?:for the|Compose)|$)", found[0].hint if found else ""):
            advised += 1
            assert not check_if_accepted(spelling), spelling
    assert min(accepted, advised) > 150
