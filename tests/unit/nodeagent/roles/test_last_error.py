"""The quote from a failed program's output has the error's message, and no password."""

import pytest

from nodeagent.roles.programs import last_error

NODE = """/srv/till.js:1
throw new Error("the price must be positive")
^
Error: the price must be positive
    at Object.<anonymous> (/srv/till.js:1:7)
    at node:internal/main/run_main_module:28:49
Node.js v18.19.0"""
JAVA = """Exception in thread "main" java.lang.IllegalStateException: cannot start
\tat Till.main(Till.java:1)
Caused by: java.lang.NumberFormatException: For input string: "x"
"""
PYTHON = """Traceback (most recent call last):
  File "till.py", line 1, in <module>
KeyError: 'PRICE'
During handling of the above exception, another exception occurred:
Traceback (most recent call last):
  File "till.py", line 3, in <module>
Misconfigured: 1 validation error for Till
price
  Input should be a valid integer"""


@pytest.mark.parametrize(
    ("output", "expected"),
    [
        (NODE, "Error: the price must be positive"),
        (NODE + "\nnpm error code 1", "Error: the price must be positive"),
        (JAVA + "\tat a.B.c(B.java:1)\n" * 200 + "\t... 9 more", JAVA.splitlines()[-1]),
        (PYTHON, "Misconfigured: 1 validation error for Till price Input should be a valid integer"),
        ("starting\n[ERROR] no printer\nshutting down", "[ERROR] no printer shutting down"),
        ("starting\nno printer", "no printer"),
        ("ERROR: survived\n" + "served\n" * 10 + "no printer", "no printer"),
        ("  indented", "indented"),
        ("", ""),
    ],
    ids=range(9),
)
def test_quote_begins_with_the_last_error(output, expected):
    assert last_error.quote(output.splitlines()) == expected


def test_long_quote_keeps_the_beginning_of_the_error_and_the_last_words():
    quoted = last_error.quote(["Error: no printer", "x" * 5000, "giving up"])
    assert (quoted[:17], quoted[-9:], len(quoted) < 300) == ("Error: no printer", "giving up", True)


@pytest.mark.parametrize(
    "url", ["postgres://app:hunter2@db", "jdbc:postgresql://db/shop?password=hunter2", "'pg://app:hunt...ter2@db'"]
)
def test_quote_has_no_part_of_a_password_wherever_it_is_cut(url):
    for padding in range(0, 300, 3):
        quoted = last_error.quote([f"Error: {'x' * padding} {url} {'x' * (300 - padding)}"])
        assert ("hun" in quoted, "er2" in quoted) == (False, False)
