"""Configuration documents of the fixtures. Each takes a word, by which one revision differs from the next."""

import random

BULK = 7_200

DOCUMENT = """\
# {word}: as an administrator wrote it, with comments that must be kept
schema: tiercast/1
general: {{master_domain: acme}}
domains:
  acme: {{fqdn: acme.example}}
  branch: {{fqdn: branch.acme.example, description: "the north, n\u00f6rdlich"}}
{aliases}templates:
  counted:
    type: process
    params:
      command: [sh, -c, "echo started >> $HOME/starts; exec sleep 1000000"]
      ready: {{after: 1s}}
      stop: {{signal: SIGTERM, timeout: 5s}}
  web:
    type: process
    params:
      command: [python3, -m, http.server, "8080", --bind, "{{address}}", --directory, "{{files}}"]
      files: {{index.html: "{web}"}}
      reload: SIGCONT
      ready: {{tcp: 8080}}
sites:
  central: {{type: master_communication, domains: [acme]}}
  north: {{type: communication, domains: [branch], labels: {{region: n}}}}
servers:
  c1: {{interfaces: {{lan: "127.0.50.1"}}}}
  c2: {{interfaces: {{lan: "127.0.50.2"}}, paths: {{data: /srv/c2}}}}
  n1: {{interfaces: {{lan: "127.0.51.1"}}, labels: {{rack: a}}}}
  n2: {{interfaces: {{lan: "127.0.51.2"}}, labels: {{rack: b}}}}
roles:
  mic1: {{type: mic, order: 1}}
  dc1: {{type: dc, order: 1}}
  ws1: {{type: ws, order: 1}}
  icc1: {{type: ic, order: 1}}
  icn1: {{type: ic, order: 1}}
  greetc2: {{type: greeter, id: {id}, params: {{port: 9000, greeting: "{word}"}}}}
  greetn2: {{type: greeter, params: {{port: 9000, greeting: "{word}"}}}}
  countc2: {{like: counted, separate: true}}
  countn2: {{like: counted, separate: true}}
  webn2: {{like: web, separate: true}}
  ldap1: {{like: counted, separate: true, params: {{stateful: true}}}}
{roles}structure:
  central:
    c1: [mic1, dc1, ws1, icc1]
    c2: [greetc2, countc2, ldap1{more}]
  north:
    n1: [icn1]
    n2: [greetn2, countn2, webn2]
requirements:
  every_communication_site: [ic]
{overrides}"""

THREE = """\
schema: tiercast/1
general: {{master_domain: acme}}
domains: {{acme: {{fqdn: acme.example}}}}
sites: {{central: {{type: master_communication, domains: [acme]}}}}
servers:
  c1: {{interfaces: {{lan: "127.0.53.1"}}}}
  c2: {{interfaces: {{lan: "127.0.53.2"}}}}
  c3: {{interfaces: {{lan: "127.0.53.3"}}}}
roles:
{mics}  dc1: {{type: dc, order: 1}}
  ws1: {{type: ws, order: 1}}
  ws2: {{type: ws, order: 2}}
  icc3: {{type: ic, order: 1}}
  greetc3: {{type: greeter, params: {{port: 9000, greeting: "{word}"}}}}
  countc2: {{type: process, separate: true, params: {{command: [sh, -c, "echo started >> $HOME/starts; exec sleep 1000000"]}}}}
structure:
  central:
    c1: [mic1, dc1, ws1]
    c2: [{mic2}ws2, countc2]
    c3: [{mic3}icc3, greetc3]
"""  # noqa: E501 verbatim text
SIX = """\
schema: tiercast/1
general: {{master_domain: acme}}
domains: {{acme: {{fqdn: acme.example}}, branch: {{fqdn: branch.acme.example}}}}
templates:
  counted: {{type: process, params: {{command: [sh, -c, "echo started >> $HOME/starts; exec sleep 1000000"]}}}}
sites:
  central: {{type: master_communication, domains: [acme]}}
  north: {{type: communication, domains: [branch]}}
servers:
{servers}roles:
{mics}  dc1: {{type: dc, order: 1}}
  ws1: {{type: ws, order: 1}}
  ws2: {{type: ws, order: 2}}
  icc2: {{type: ic, order: 2}}
  icc3: {{type: ic, order: 1}}
  icn1: {{type: ic, order: 1}}
  icn2: {{type: ic, order: 2}}
  greetc3: {{type: greeter, params: {{port: 9000, greeting: "{word}"}}}}
  greetn2: {{type: greeter, params: {{port: 9000, greeting: "{word}"}}}}
  greetn3: {{type: greeter, params: {{port: 9000, greeting: "{word}"}}}}
  countc3: {{like: counted, separate: true}}
  countn2: {{like: counted, separate: true}}
  countn3: {{like: counted, separate: true}}
structure:
  central:
    c1: [mic1, dc1, ws1]
    c2: [{mic2}ws2, icc2]
    c3: [{mic3}icc3, greetc3, countc3]
  north:
    n1: [icn1]
    n2: [icn2, greetn2, countn2]
    n3: [greetn3, countn3]
"""


def full(word: str, *, web: str = "stays", number: int = 7, **parts: str) -> str:
    """Two sites of two servers; `parts` are `aliases`, `roles`, `more` (roles of c2) and `overrides`."""
    given = {"aliases": "", "roles": "", "more": "", "overrides": "", **parts}
    return DOCUMENT.format(word=word, web=web, id=number, **given)


def bulk(changed: int = 0) -> str:
    """2 MiB of aliases that change nothing; `changed` of them differ from those of 0."""
    drawn = random.Random(7)
    lines = [
        f"    p{number:05d}: /srv/{'of/the/role/' * 20}{number:05d}/{drawn.getrandbits(32):08x}/files"
        for number in range(BULK)
    ]
    for number in range(changed):
        lines[number * 997] += f"-{changed}"
    return "aliases:\n  paths:\n" + "\n".join(lines) + "\n"


def _mics(count: int) -> dict[str, str]:
    """Roles of one MIC or three."""
    roles = "".join(f"  mic{number}: {{type: mic, order: {number}}}\n" for number in range(1, count + 1))
    second, third = ("mic2, ", "mic3, ") if count == 3 else ("", "")
    return {"mics": roles, "mic2": second, "mic3": third}


def three(word: str, *, mics: int = 3) -> str:
    """One site of three servers."""
    return THREE.format(word=word, **_mics(mics))


def six(word: str, places: dict[str, str], *, mics: int = 3) -> str:
    """Two sites of three servers."""
    servers = "".join(f'  {name}: {{interfaces: {{lan: "{address}"}}}}\n' for name, address in places.items())
    return SIX.format(word=word, servers=servers, **_mics(mics))
