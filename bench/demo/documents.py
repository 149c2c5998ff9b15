"""Defines the revisions that the demo applies, and the output that each program must give under each revision.

The first revision is `examples/two-sites.yaml`, and each later revision changes a few lines of it. The expected
outputs are written out as literals, so that they do not depend on the code under test.
"""

import difflib
from collections.abc import Mapping, Sequence

import msgspec

from tiercast import errors


class Edit(msgspec.Struct, frozen=True):
    """An edit that replaces a passage which occurs exactly once in the document."""

    old: str
    new: str


class Greeter(msgspec.Struct, frozen=True):
    """A program of the demo that responds to each connection with a greeting and the number of the accepted
    revision.
    """

    server: str
    port: int
    greeting: str

    def answer(self, role: str, revision: int) -> str:
        return f"{self.greeting} from {role} revision {revision}"


class Web(msgspec.Struct, frozen=True):
    """A program that responds to HTTP requests with a page."""

    server: str
    port: int
    page: str

    def answer(self, _role: str, _revision: int) -> str:
        return self.page


Program = Greeter | Web
Programs = Mapping[str, Program]
"""The address and the expected output of each program, by role."""


class Edition(msgspec.Struct, frozen=True):
    """One revision that the demo applies: the edits to the document, and the programs that must then be running."""

    revision: int
    edits: tuple[Edit, ...]
    programs: Programs


BASIC = 1
"""The number of the revision that `server init` creates, which places `mic`, `dc` and `ws` on the first server."""

_FIRST: Programs = {
    "greetc1": Greeter("c1", 9001, "good day"),
    "greetc2": Greeter("c2", 9002, "good day"),
    "greetc3": Greeter("c3", 9003, "good day"),
    "greetn1": Greeter("n1", 9011, "moin"),
    "greetn2": Greeter("n2", 9012, "moin"),
    "greetn3": Greeter("n3", 9013, "moin"),
    "webc1": Web("c2", 8080, "webc1 on c2 in central"),
    "webc2": Web("c3", 8080, "webc2 on c3 in central"),
    "webn1": Web("n2", 8080, "webn1 on n2 in north"),
    "webn2": Web("n3", 8081, "webn2 on n3 in north"),
}
_CHANGED: Programs = {
    **_FIRST,
    "greetc2": Greeter("c2", 9002, "how do you do"),
    "greetn3": Greeter("n3", 9013, "moin moin"),
    "webn1": Web("n3", 8080, "webn1 on n3 in north"),
    "webn2": Web("n3", 8082, "webn2 on n3 in north"),
    "webc3": Web("c1", 8080, "webc3 on c1 in central"),
}
_WITHOUT_NORTH: Programs = {
    role: msgspec.structs.replace(program, page=f"{program.page}, third edition")
    if isinstance(program, Web)
    else program
    for role, program in _CHANGED.items()
}
_CORRECTED: Programs = {
    **_WITHOUT_NORTH,
    "greetc1": Greeter("c1", 9001, "good evening"),
    "greetn1": Greeter("n1", 9011, "good evening"),
}

EXAMPLE = Edition(2, (), _FIRST)
CHANGE = Edition(
    3,
    (
        # hot: a greeting on each site
        Edit("{port: 9002, greeting: good day}", "{port: 9002, greeting: how do you do}"),
        Edit("{port: 9013, greeting: moin}", "{port: 9013, greeting: moin moin}"),
        # restart: webn2 gets another port
        Edit('http.server, "8081"', 'http.server, "8082"'),
        Edit("ready: {tcp: 8081}", "ready: {tcp: 8082}"),
        # move: webn1 from n2 to n3
        Edit("[webn1, greetn2]", "[greetn2]"),
        Edit("[webn2, greetn3]", "[webn1, webn2, greetn3]"),
        # start: webc3 is new, on c1 beside the coordinator
        Edit("  webc2: {like: web}\n", "  webc2: {like: web}\n  webc3: {like: web}\n"),
        Edit("[icc1, greetc1]", "[icc1, webc3, greetc1]"),
        # every server stores a copy of the shop's settings
        Edit("schema: tiercast/2\n", "schema: tiercast/2\nkeys: {publish: [shop/]}\n"),
    ),
    _CHANGED,
)
WITHOUT_NORTH = Edition(
    4,
    # hot in the template: every web server of both sites gets another page
    (Edit("{role} on {server} in {site}\n", "{role} on {server} in {site}, third edition\n"),),
    _WITHOUT_NORTH,
)
CORRECTED = Edition(
    5,
    (
        Edit("{port: 9001, greeting: good day}", "{port: 9001, greeting: good evening}"),
        Edit("{port: 9011, greeting: moin}", "{port: 9011, greeting: good evening}"),
    ),
    _CORRECTED,
)


def edited(text: str, edits: Sequence[Edit]) -> str:
    """Return the text with all edits applied. Raises `UsageError` if a passage does not occur exactly once."""
    for edit in edits:
        count = text.count(edit.old)
        if count != 1:
            raise errors.UsageError(
                f"the demo cannot edit the example: {edit.old.strip()!r} occurs {count} times",
                hint="reinstall Tiercast",
            )
        text = text.replace(edit.old, edit.new)
    return text


def differing(old: str, new: str) -> list[str]:
    """Return the lines that differ between two documents. Added lines start with `+`, and removed lines with `-`."""
    lines = difflib.unified_diff(old.splitlines(), new.splitlines(), n=0, lineterm="")
    return [line for line in lines if line[0] in "+-" and not line.startswith(("+++", "---"))]
