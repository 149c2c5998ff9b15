"""The single scan that most commands of programs get finds everything that checking each word would find."""

import random

from nodeagent.roles import command_warnings

PARTS = [
    "~",
    "~/",
    "$",
    "$HOME",
    "${HOME}",
    "=",
    ":",
    "/",
    "a",
    " ",
    ">",
    "|",
    "2>&1",
    "\u201c",
    "\u201d",
    "\n",
    "sh",
]


def test_the_quick_check_misses_no_command_with_a_warning() -> None:
    rng, warnings = random.Random(1), 0
    for _ in range(30_000):
        words = ["".join(rng.choices(PARTS, k=rng.randint(1, 3))) for _ in range(rng.randint(1, 3))]
        command = [rng.choice(["/bin/run", "{files}/run", *PARTS[8:9]]), *words]
        wanted = list(command_warnings.for_command(("command",), command, ""))
        assert list(command_warnings.for_program(command, {}, "")) == wanted, command
        warnings += bool(wanted)
    assert warnings > 5_000
