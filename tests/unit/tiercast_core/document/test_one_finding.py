"""One mistake gives one finding, at the place where it was made, and a hint that can be copied into the text.

Each mistake is made in a valid text; where the hint names what to write, writing it makes the text valid again.
"""

import re

import pytest

from tiercast.api import findings
from tiercast_core import names
from tiercast_core.document import reading
from tiercast_core.host import role_types

TEXT = """schema: tiercast/1
general:
  master_domain: acme
domains:
  acme: {fqdn: acme.example}
sites:
  central:
    type: master_communication
    domains: [acme]
  north: {type: communication}
servers:
  c1: {interfaces: {lan: 10.1.0.11}}
  n1:
    interfaces: {lan: 10.2.0.11}
templates:
  web:
    type: process
    params: {command: [/bin/web]}
roles:
  mic1: {type: mic, order: 1}
  dc1: {type: dc}
  ws1: {type: ws}
  icc1: {type: ic}
  icn1: {type: ic}
  app:
    type: process
    params:
      command: [sleep, "100"]
      environment: {MODE: "0644"}
      reload: SIGHUP
      applied: ["true"]
      ready: {tcp: 8080}
      stop: {signal: SIGTERM, timeout: 5s}
  web1: {like: web, enabled: true}
structure:
  central:
    c1: [mic1, dc1, ws1, icc1, app]
  north:
    n1: [icn1, web1]
"""


def check(text: str) -> tuple[findings.Finding, ...]:
    return reading.check([reading.Source("it", text.encode())], role_types.load()).findings


def test_the_text_is_valid() -> None:
    assert check(TEXT) == ()


MISTAKES = [  # what stands there, what is written instead, where the finding is, what it says, what its hint says
    ('"0644"', "0644", "0644", "must be text, but found 0644", 'write it in quotes: "0644"'),
    ('"0644"', "1.10", "1.10", "must be text, but found 1.10", 'write it in quotes: "1.10"'),
    ('"0644"', "+4930123456", "+4930", "must be text, but found +4930123456", 'in quotes: "+4930123456"'),
    ('"0644"', "0x1F", "0x1F", "must be text, but found 0x1F", 'write it in quotes: "0x1F"'),
    ('"0644"', "TRUE", "TRUE", "must be text, but found TRUE", 'write it in quotes: "TRUE"'),
    ('"0644"', "123456789012345678901234", "1234", "does not fit into 64 bits", '"123456789012345678901234"'),
    ('"0644"', "1e999", "1e999", "too large", 'write it in quotes: "1e999"'),
    ('"100"', "100", "100]", "command[1]: must be text, but found 100", 'write it in quotes: "100"'),
    ('[sleep, "100"]', "sleep 100", "sleep 100", "must be a list", 'write it as a list: [sleep, "100"]'),
    ('[sleep, "100"]', "sleep 1 && id", "sleep 1", "must be a list", 'list: [sh, -c, "sleep 1 && id"]'),
    ("[acme]", "acme", "acme", "must be a list", "write it as a list: [acme]"),
    ("tcp: 8080", 'tcp: "8080"', '"8080"', "must be a whole number", "write it without quotes: 8080"),
    ("tcp: 8080", "tcp: 8080.0", "8080.0", "must be a whole number, but found 8080.0", "write it as 8080"),
    ("enabled: true", "enabled: yes", "yes", "must be true or false, but found 'yes'", "write it as true"),
    ("timeout: 5s", "timeout: 5", "5}", "must be text, but found 5", "for example 500ms"),
    ("timeout: 5s", 'timeout: "5"', '"5"', "must be a duration such as 500ms", ""),
    ("signal: SIGTERM", "signal: TERM", "stop:", "unknown signal 'TERM'", "did you mean 'SIGTERM'?"),
    ("reload: SIGHUP", "reload: hup", "hup", "unknown signal 'hup'", "did you mean 'SIGHUP'?"),
    ("{type: mic,", "{type: MIC,", "MIC", "must have 1, 3 or 5", "did you mean 'mic'?"),
    (
        "icc1: {type: ic}",
        "icc1: {type: Ic}",
        "Ic",
        "the site central has no site relay",
        "did you mean 'ic'?",
    ),
    ("dc1: {type: dc}", "dc1: {type: DC}", "DC", "has no domain centre", "did you mean 'dc'?"),
    ("type: communication", "type: Communication", "Comm", "must be one of", "did you mean 'communication'?"),
    (
        "master_domain: acme",
        "master_domain: ACME",
        "ACME",
        "there is no domain named",
        "did you mean 'acme'?",
    ),
    ("[acme]", "[acne]", "acne", "there is no domain named 'acne'", "did you mean 'acme'?"),
    ("[icn1, web1]", "[icn7, web1]", "icn7", "there is no role named 'icn7'", "did you mean 'icn1'?"),
    ("  north:\n", "  North:\n", "North", "there is no site named 'North'", "did you mean 'north'?"),
    ("    n1: [", "    N1: [", "N1", "there is no server named 'N1'", "did you mean 'n1'?"),
    ("like: web", "like: Web", "Web", "there is no template named 'Web'", "did you mean 'web'?"),
    ("schema:", "shema:", "shema", "unknown key 'shema'", "did you mean 'schema'?"),
    ("general:", "general\u00a0:", "general", "unknown key 'general\\xa0'", "did you mean 'general'?"),
    (
        "command: [/bin/web]",
        "comand: [/bin/web]",
        "comand",
        "unknown key 'comand'",
        "did you mean 'command'?",
    ),
    ("lan: 10.2", "lan: ::1, x: 10.2", "::1", "syntax", "such as an IPv6 address, in quotes"),
    ("/bin/web", '"C:\\Users\\joe"', "sers", "syntax", "write \\\\, or put the text in single quotes"),
    (
        "{lan: 10.1.0.11}",
        '{lan: "10.1.0.11}',
        '"10.1.0.11}',
        "the quote that opens here is not closed until line 28",
        "",
    ),
    ("lan: 10.2.0.11}", "lan: '10.2.0.11}", "'10.2.0.11}", "the quote that opens here is not closed", ""),
    (
        "general:",
        "general",
        ": acme",
        "a key has no colon (in the entry that starts on line 2)",
        "with a colon after it",
    ),
    ("  master_domain", "\tmaster_domain", "\t", "does not allow a tab", "indent with spaces"),
    ("schema: ", "schema:\u00a0", ":", "syntax", "U+00A0, which looks like a space"),
    ("schema: ", "```yaml\nschema: ", "```", "a Markdown code fence", "remove this line"),
    ("schema: ", "// ours\nschema: ", "//", "this kind of comment", "start the comment with #"),
    (TEXT[TEXT.index("structure:") :], "structure: []\n", "structure", "must be a map, but found a list", ""),
    (
        TEXT[TEXT.index("structure:") :],
        "structure:\n",
        "\n",
        "must be a map, but found nothing",
        "an empty map as {}",
    ),
    ("  icn1: {type: ic}", "  icn1: ic", "ic\n", "must be a map, but found 'ic'", ""),
    ("type: master_communication", "type: communication", "sites", "has no master site", "on one site"),
    ("type: master_communication", "type: 7", "7", "must be one of", ""),
    ("icc1: {type: ic}", "icc1: {type: ic, type: ic}", "type: ic}", "a second time", "remove or rename"),
    ("environment:", "env:", "env", "unknown key 'env'", "did you mean 'environment'?"),
    (
        "      reload:",
        "      cwd: /srv\n      reload:",
        "/srv",
        "unknown key 'cwd'",
        "did you mean 'directory'?",
    ),
    (
        "      reload:",
        "      args: [a]\n      reload:",
        "args",
        "unknown key 'args'",
        "arguments in `command`",
    ),
    ("  web1: {", "  web1: {command: [id], ", "command", "unknown key", "role type under `params`"),
    ('"100"', "{address}", "{address}", "must be text, but found a map", 'write it in quotes: "{address}"'),
    ('{MODE: "0644"}', "[MODE=0644]", "environment", "but found a list", 'write it as {MODE: "0644"}'),
    ("    interfaces: {lan: 10.2", "    interfaces: 10.2.0.11 #", "10.2", "must be a map", "{lan: "),
    ("{type: communication}", "{}", "north", "the key 'type' is missing", "type must be one of master, comm"),
    ("schema: tiercast/1\n", "", "general", "the key 'schema' is missing", "write `schema: tiercast/2`"),
    (
        "    type: process\n    params: {",
        "    type:process\n    params: {",
        "type:",
        "followed by a colon",
        "type: process",
    ),
    (
        "    type: process\n    params: {",
        "    type process\n    params: {",
        "type ",
        "followed by a colon",
        "type: process",
    ),
    ("dc1: {type: dc}", 'dc1: {type: ""}', "dc1", "the role dc1 has no type", "set `type`"),
    (
        "{fqdn: acme.example}",
        "{fqdn: \u201cacme\u201d}",
        "\u201c",
        "is not a valid domain name",
        "use straight quotes",
    ),
]


@pytest.mark.parametrize(
    ("there", "instead", "where", "expected_text", "hint"), MISTAKES, ids=[one[1][:24] for one in MISTAKES]
)
def test_one_mistake_gives_one_finding(there: str, instead: str, where: str, expected_text: str, hint: str) -> None:
    assert there in TEXT
    text = TEXT.replace(there, instead, 1)
    (found,) = check(text)
    assert found.severity == "error"
    assert expected_text in found.message
    assert hint in found.hint
    assert text.split("\n", found.line - 1)[-1][found.column - 1 :].startswith(where)
    repaired = followed(found, instead)
    assert not repaired or check(TEXT.replace(there, repaired, 1)) == ()


@pytest.mark.parametrize(
    ("there", "instead", "same"),
    [
        ("structure:", "requirements:\naliases:\noverrides:\nstructure:", "structure:"),
        (
            "    interfaces: {lan: 10.2",
            "    labels:\n    paths:\n    interfaces: {lan: 10.2",
            "    interfaces: {lan: 10.2",
        ),
        ("{type: communication}", "\n    type: communication\n    domains:", "{type: communication}"),
        ("    n1: [icn1, web1]", "    n1: [icn1, web1]\n    n2:", "    n1: [icn1, web1]\n    n2: []"),
    ],
)
def test_a_key_without_a_value_is_an_empty_map_or_list(there: str, instead: str, same: str) -> None:
    text = TEXT.replace("  n1:\n", "  n2: {interfaces: {lan: 10.2.0.12}}\n  n1:\n")
    read, written = (
        reading.read([reading.Source("it", text.replace(there, new, 1).encode())]) for new in (instead, same)
    )
    assert read.findings == ()
    assert read.document == written.document


WRITE = re.compile(r"(?:quotes|list): (.*)|did you mean '(.*)'|write it as (\w+)$")
GOT = re.compile(r"(?:found|key|type|named|signal) '?([^')]*)'?")


def followed(found: findings.Finding, mistake: str) -> str:
    """The mistake after a person has done what the hint says; empty where that leaves something to think of."""
    write, got = WRITE.search(found.hint), GOT.search(found.message)
    if write is None:
        return ""
    value = next(filter(None, write.groups()))
    wrong = got[1] if got and got[1] in mistake else mistake.rstrip(":")
    return mistake.replace(f'"{wrong}"' if f'"{wrong}"' in mistake else wrong, value)


@pytest.mark.parametrize("number", ["99999999999999999999", "1e999"])
def test_no_hint_proposes_text_where_a_number_belongs(number: str) -> None:
    (found,) = check(TEXT.replace("order: 1", f"order: {number}"))
    assert (found.rule, found.hint) == ("S00", "")


def test_a_near_miss_is_found_among_a_hundred_thousand_names() -> None:
    names = [f"program{number:06}" for number in range(100_000)]
    assert findings.nearest("program05432l", names).startswith("program0543")
    assert findings.nearest("PROGRAM054321", names) == "program054321"


def test_tabs_in_empty_lines_and_before_comments_are_read_as_yaml_allows() -> None:
    script = "      files:\n        run.sh: |\n          echo\n          \t\n          \t# of the shell\n"
    text = TEXT.replace("      reload:", script + "      reload:", 1)
    plain = reading.read([reading.Source("it", text.encode())])
    tabs = text.replace("sites:\n", "\t# sites\nsites:\n\t\n").replace("structure:\n", " \t \nstructure:\t\n")
    read = reading.read([reading.Source("it", tabs.encode())])
    assert (read.findings, read.document) == ((), plain.document)
    assert plain.document is not None
    written = plain.document.roles[names.RoleName("app")].params["files"]["run.sh"]
    assert written == "echo\n\t\n\t# of the shell\n"
    (found,) = check(TEXT.replace("  central:", "\tcentral:", 1))
    assert found.hint == "indent with spaces"


def test_a_document_together_with_its_copy_is_one_finding() -> None:
    sources = [reading.Source(name, TEXT.encode()) for name in ("copy.yaml", "system.yaml")]
    (found,) = reading.check(sources, role_types.load()).findings
    assert (found.file, found.message) == (
        "system.yaml",
        "this file is a second complete document in addition to copy.yaml",
    )
