"""Every static rule with documents that break it and documents that pass by a hair."""

import time
from collections.abc import Callable
from typing import Any

import pytest

from tests.support import builders
from tiercast.api import findings
from tiercast.common import limits
from tiercast_core.document import model, validation

Change = Callable[[Any], object]


def validate_change(change: Change) -> tuple[findings.Finding, ...]:
    return validation.validate(builders.modify(change), builders.CATALOGUE)


def put(path: str, value: Any) -> Change:
    """`put("roles.web1.order", 1)`: a value at a place; None takes it away."""

    def change(plain: Any) -> None:
        *above, last = path.split(".")
        for part in above:
            plain = plain.setdefault(part, {})
        if value is None:
            del plain[last]
        else:
            plain[last] = value

    return change


def many(*changes: Change) -> Change:
    def change(plain: Any) -> None:
        for one in changes:
            one(plain)

    return change


def role(name: str, place: str, **written: Any) -> Change:
    """A role more, on a server `site.server`."""

    def change(plain: Any) -> None:
        plain["roles"][name] = written
        site, server = place.split(".")
        plain["structure"][site][server].append(name)

    return change


def server(name: str, address: str, site: str = "north") -> Change:
    return many(put(f"servers.{name}.interfaces.lan", address), put(f"structure.{site}.{name}", []))


def web(**params: Any) -> dict[str, Any]:
    return {"type": "process", "params": {"command": ["x"], **params}}


def nested(levels: int) -> Any:
    return {"a": nested(levels - 1)} if levels else "x"


BREAKING: list[tuple[str, str, Change]] = [
    ("S00", "overrides.D77", put("overrides.D77", {"reason": "r", "author": "a", "expires": "2026-12-01"})),
    ("S00", "overrides.D8", put("overrides.D8", {"reason": "r", "author": "a", "expires": "2026-12-01"})),
    (
        "S00",
        "overrides.D4.author",
        put("overrides.D4", {"reason": "r", "author": " ", "expires": "2026-12-01"}),
    ),
    ("S01", "schema", put("schema", "tiercast/9")),
    ("S02", "general.master_domain", put("general.master_domain", "acne")),
    ("S03", "roles.1web", role("1web", "north.n1", **web())),
    ("S03", "roles.we b", role("we b", "north.n1", **web())),
    ("S03", "roles." + "x" * 64, role("x" * 64, "north.n1", **web())),
    ("S03", "servers.n1.interfaces.l.n", many(put("servers.n1.interfaces", {"l.n": "10.2.0.11"}))),
    ("S03", "roles.web1.node", put("roles.web1.node", "a/b")),
    ("S03", "domains.branch.fqdn", put("domains.branch.fqdn", "-branch..example")),
    ("S04", "sites", put("sites.central.type", "communication")),
    ("S04", "sites.north.type", put("sites.north.type", "master")),
    ("S05", "structure.nort", put("structure.nort", {})),
    ("S05", "structure.north.n9", put("structure.north.n9", [])),
    ("S05", "structure.north.n1[2]", lambda plain: plain["structure"]["north"]["n1"].append("web9")),
    ("S05", "structure.north.c1", put("structure.north.c1", [])),
    ("S05", "structure.north.n1[0]", lambda plain: plain["structure"]["north"]["n1"].insert(0, "ws1")),
    ("S05", "structure.north.n1[2]", lambda plain: plain["structure"]["north"]["n1"].append("web1")),
    ("S07", "servers.n1.interfaces", put("servers.n1.interfaces", {})),
    ("S07", "servers.n1", put("servers.n1.interfaces.wan", "10.9.0.1")),
    ("S07", "servers.n1.control", put("servers.n1.control", "lon")),
    ("S07", "servers.n1.former.lon", put("servers.n1.former", {"lon": ["10.9.0.1"]})),
    ("S07", "roles.web1.interface", put("roles.web1.interface", "wan")),
    ("S08", "roles.web1", put("roles.web1.type", None)),
    ("S08", "roles.web1.like", put("roles.web1", {"like": "wob"})),
    (
        "S08",
        "roles.web1.type",
        many(put("templates.t", web()), put("roles.web1", {"like": "t", "type": "greeter"})),
    ),
    ("S08", "roles.web1.params.command[0]", put("roles.web1.params.command", ["alias://paths/data/x"])),
    (
        "S08",
        "templates.t.params.command[0]",
        many(put("templates.t", web(command=["alias://paths/d"])), put("roles.web1", {"like": "t"})),
    ),
    ("S08", "roles.web1.params.command[0]", put("roles.web1.params.command", ["alias://ports/x"])),
    ("S09", "structure.north.n1[2]", role("mic2", "north.n1", type="mic")),
    ("S09", "roles.mic2", role("mic2", "central.c1", type="mic", params={"port": 7500})),
    ("S09", "roles", put("roles.mic1.enabled", False)),
    ("S10", "sites.north", put("roles.icn1.enabled", False)),
    ("S10", "sites.central", put("structure.central.c1", ["mic1", "dc1", "ws1"])),
    ("S11", "sites.central", put("roles.dc1.enabled", False)),
    ("S12", "roles.icz.order", many(server("n2", "10.2.0.12"), role("icz", "north.n2", type="ic", order=1))),
    (
        "S12",
        "roles.p2.order",
        many(
            role("p1", "north.n1", type="pair", group="g", order=3),
            role("p2", "north.n1", type="pair", group="g", order=3),
        ),
    ),
    ("S13", "roles.ws1.id", many(put("roles.mic1.id", 7), put("roles.ws1.id", 7))),
    ("S13", "roles.ws1.id", put("roles.ws1.id", 10_000_000)),
    ("S13", "roles.ws1.id", put("roles.ws1.id", 0)),
    ("S14", "servers.n1.interfaces.lan", put("servers.n1.interfaces.lan", "10.1.0.11")),
    ("S14", "servers.n1.interfaces.lan", put("servers.n1.interfaces.lan", "10.1.0.311")),
    ("S14", "servers.n1.interfaces.lan", put("servers.n1.interfaces.lan", "n1..example")),
    ("S14", "servers.n1.interfaces.lan", put("servers.n1.interfaces.lan", "127.0.0.1")),
    ("S14", "servers.n1.interfaces.lan", put("servers.n1.interfaces.lan", "0.0.0.0")),
    ("S14", "servers.n1.former.lan[0]", put("servers.n1.former", {"lan": ["an old one"]})),
    (
        "S14",
        "servers.n2.interfaces.lan",
        many(put("servers.n1.interfaces.lan", "fd00::11"), server("n2", "fd00:0::11")),
    ),
    ("S15", "roles.zg.params.port", role("zg", "north.n1", type="greeter", params={"port": 8080})),
    ("S15", "roles.web2.params.ready.tcp", role("web2", "north.n1", **web(ready={"tcp": 7402}))),
    ("S15", "roles.zg.params.port", role("zg", "central.c1", type="greeter", params={"port": 8443})),
    ("S15", "roles.zg.params.port", role("zg", "north.n1", type="greeter", params={"port": 7400})),
    ("S16", "sites.north.domains[1]", put("sites.north.domains", ["branch", "brunch"])),
    ("S16", "domains.other", put("domains.other.fqdn", "other.example")),
    ("S16", "sites.north.domains[0]", put("sites.north.domains", ["acme"])),
    ("S16", "domains.branch.fqdn", put("domains.branch.fqdn", "ACME.example")),
    ("S17", "sites.north", put("requirements.every_communication_site", ["ic", "ws"])),
    ("S18", "roles.web1.params.comand", put("roles.web1.params.comand", ["x"])),
    ("S18", "roles.web1.params.command", put("roles.web1.params.command", "x y")),
    ("S18", "roles.web1.params", put("roles.web1.params", {"ready": {"tcp": 1}})),
    ("S18", "roles.web1.params.ready.tcp", put("roles.web1.params.ready.tcp", 70_000)),
    (
        "S18",
        "templates.t.params.ready.tcp",
        many(put("templates.t", web(ready={"tcp": "80"})), put("roles.web1", {"like": "t"})),
    ),
    ("S18", "roles.ws1.params.admin", put("roles.ws1.params", {"admin": "yes"})),
    (
        "S19",
        "roles.web1.params.files.f",
        put("roles.web1.params.files", {"f": "x" * (limits.STRING_BYTES + 1)}),
    ),
    (
        "S19",
        "roles.web1.params.files.f",
        put("roles.web1.params.files", {"f": "ä" * (limits.STRING_BYTES // 2 + 1)}),
    ),
]


@pytest.mark.parametrize(("rule", "path", "change"), BREAKING)
def test_a_broken_rule_is_reported_at_its_path(rule: str, path: str, change: Change) -> None:
    errors = [(one.rule, findings.format_path(one.path)) for one in validate_change(change) if one.severity == "error"]
    assert (rule, path) in errors


@pytest.mark.parametrize("rule", [f"S{number:02}" for number in range(20) if number != 6])
def test_every_rule_is_broken_above(rule: str) -> None:
    assert rule in {one[0] for one in BREAKING}


PASSING: list[tuple[str, Change]] = [
    ("S00", put("overrides.D4", {"reason": "r", "author": "a", "expires": "2026-12-01"})),
    ("S03", role("x" * 63, "north.n1", **web())),
    ("S03", role("A-b_9", "north.n1", **web())),
    ("S04", put("sites.central.type", "master")),
    (
        "S07",
        many(
            put("servers.n1.interfaces.wan", "10.9.0.1"),
            put("servers.n1.control", "wan"),
            put("roles.web1.interface", "lan"),
        ),
    ),
    ("S07", put("servers.n1.former", {"lan": ["10.2.0.9"]})),
    (
        "S08",
        many(put("aliases.paths.data", "/d"), put("roles.web1.params.command", ["alias://paths/data/x"])),
    ),
    (
        "S08",
        many(put("servers.n1.paths", {"data": "/d"}), put("roles.web1.params.command", ["alias://paths/data"])),
    ),
    ("S08", many(put("templates.t", web()), put("roles.web1", {"like": "t", "type": "process"}))),
    (
        "S09",
        many(
            *(
                many(
                    server(f"c{n}", f"10.1.0.{n}", "central"),
                    role(f"mic{n}", f"central.c{n}", type="mic", order=n),
                )
                for n in (2, 3)
            )
        ),
    ),
    (
        "S12",
        many(
            role("p1", "north.n1", type="pair", group="g", order=3),
            role("p2", "north.n1", type="pair", group="h", order=3),
        ),
    ),
    ("S12", many(role("p1", "north.n1", type="pair"), role("p2", "north.n1", type="pair"))),
    ("S13", many(put("roles.mic1.id", 1), put("roles.ws1.id", 9_999_999))),
    (
        "S14",
        many(put("servers.n1.interfaces.lan", "127.0.0.1"), put("servers.c1.interfaces.lan", "127.0.0.2")),
    ),
    ("S14", put("servers.n1.interfaces.lan", "fd00::11")),
    ("S15", role("g", "central.c1", type="greeter", params={"port": 8080})),
    ("S15", role("g", "north.n1", type="greeter", enabled=False, params={"port": 8080})),
    ("S16", put("sites.north.domains", [])),
    ("S17", put("requirements.every_communication_site", ["ic"])),
    ("S18", role("g", "north.n1", type="greeter", enabled=False, params={"prot": "x"})),
    (
        "S18",
        many(put("templates.t", {"type": "greeter"}), role("g", "north.n1", like="t", params={"port": 9000})),
    ),
    ("S19", put("roles.web1.params.files", {"f": "x" * limits.STRING_BYTES})),
]


@pytest.mark.parametrize(("rule", "change"), PASSING)
def test_a_document_that_keeps_a_rule_by_a_hair_is_valid(rule: str, change: Change) -> None:
    assert validate_change(change) == ()


def test_only_the_name_of_a_disabled_role_is_validated() -> None:
    found = validate_change(many(role("1x", "north.n1", enabled=False, like="gone", params={"no": 1})))
    assert [one.rule for one in found] == ["S03"]


@pytest.mark.parametrize(
    ("path", "change"),
    [
        ("roles.spare", put("roles.spare", {"type": "ws"})),
        ("servers.n9", put("servers.n9.interfaces.lan", "10.2.0.99")),
        ("templates.t", put("templates.t", {"type": "ws"})),
    ],
)
def test_what_is_written_and_does_nothing_is_a_warning(path: str, change: Change) -> None:
    found = validate_change(change)
    assert [(one.rule, one.severity, findings.format_path(one.path)) for one in found] == [("S06", "warning", path)]


def test_a_type_unknown_here_is_a_warning_for_a_server_may_know_it() -> None:
    (found,) = validate_change(role("r", "north.n1", type="proces", params={"any": 1}))
    assert (found.rule, found.severity) == ("S18", "warning")
    assert found.hint == "did you mean 'process'?"


def test_a_prefix_in_the_keys_of_a_role_that_matches_nothing_is_a_warning() -> None:
    keys = put("keys", {"publish": ["flags/{site}/"], "outbox": ["sales/{server}/"]})
    till = role("till", "north.n1", type="job", params={"keys": ["flags/", "sale/", "sales/n1/", "flags/south/"]})
    found = validate_change(many(put("schema", model.SOURCE_SCHEMA), keys, till))
    assert [(one.rule, one.severity, findings.format_path(one.path)) for one in found if "keys" in one.path] == [
        ("S18", "warning", f"roles.till.params.keys[{index}]") for index in (1, 3)
    ]


def test_a_site_of_mic_alone_needs_no_ic() -> None:
    def change(plain: Any) -> None:
        del (
            plain["sites"]["north"],
            plain["structure"]["north"],
            plain["servers"]["n1"],
            plain["roles"]["web1"],
        )
        del plain["roles"]["icn1"], plain["roles"]["icc1"], plain["domains"]["branch"]
        plain["sites"]["central"]["type"] = "master"
        plain["structure"]["central"]["c1"] = ["mic1", "dc1", "ws1"]

    assert validate_change(change) == ()


def test_params_nested_as_deep_as_allowed_pass_and_one_level_more_does_not() -> None:
    below_params = limits.NESTING - 4  # the document, its roles, the role and its params are levels too

    def rules(levels: int) -> set[str]:
        return {
            one.rule for one in validate_change(role("r", "north.n1", type="elsewhere", params={"a": nested(levels)}))
        }

    assert "S19" not in rules(below_params)
    assert "S19" in rules(below_params + 1)


def test_counts_over_their_bound_are_found() -> None:
    sites = {f"s{number}": {"type": "communication"} for number in range(limits.SITES + 1)}
    found = validation.validate(builders.document(sites=sites), builders.CATALOGUE)
    assert any(one.rule == "S19" and one.path == ("sites",) for one in found)


def test_all_faults_are_found_at_once_with_the_nearest_name_as_hint() -> None:
    found = validate_change(
        many(
            put("structure.nort", {}),
            put("roles.web1.params.comand", 1),
            put("general.master_domain", "acmee"),
            put("servers.n1.interfaces.lan", "10.1.0.11"),
        )
    )
    assert [one.rule for one in found] == ["S02", "S05", "S14", "S18"]
    assert [one.hint for one in found if one.rule != "S14"] == [
        "did you mean 'acme'?",
        "did you mean 'north'?",
        "did you mean 'command'?",
    ]


def test_an_error_in_a_template_is_reported_once() -> None:
    def change(plain: Any) -> None:
        plain["templates"] = {"t": web(ready={"tcp": "80"})}
        for number in range(50):
            role(f"r{number}", "north.n1", like="t")(plain)

    assert len([one for one in validate_change(change) if one.rule == "S18"]) == 1


def test_findings_are_bounded_and_errors_go_before_warnings() -> None:
    def change(plain: Any) -> None:
        for number in range(500):
            plain["servers"][f"w{number}"] = {"interfaces": {"lan": f"10.9.{number // 250}.{number % 250 + 1}"}}
        plain["structure"]["north"]["n1"] += [f"r{number}" for number in range(150)]

    found = validate_change(change)
    assert len(found) == limits.FINDINGS
    assert [one.severity for one in found] == ["error"] * 150 + ["warning"] * 50


def test_a_thousand_wrong_references_are_validated_in_bounded_time() -> None:
    large = builders.written(builders.large(sites=10, servers=100, roles=5))
    for servers in large["structure"].values():
        for placed in servers.values():
            placed[0] = placed[0].replace("r-", "r_")
    document = builders.modify(lambda _plain: None, builders.document(**large))
    assert least_s(document, 5.0) < 5.0


@pytest.mark.parametrize("templates", [False, True])
def test_a_thousand_servers_are_validated_well_within_a_second(templates: bool) -> None:
    document = builders.large(sites=10, servers=100, roles=5, templates=templates)
    assert validation.validate(document, builders.CATALOGUE) == ()
    assert least_s(document, 1.0) < 1.0  # the aim is 0.3 s on a quiet core


def least_s(document: model.Document, enough_s: float) -> float:
    """Seconds of the processor, again where it takes longer: who shares the core makes every instruction slower."""
    spans: list[float] = []
    while not spans or (min(spans) >= enough_s and len(spans) < 5):
        begun = time.process_time()
        validation.validate(document, builders.CATALOGUE)
        spans.append(time.process_time() - begun)
    return min(spans)


def test_the_order_of_keys_does_not_change_the_findings() -> None:
    document = builders.modify(many(put("structure.nort", {}), put("roles.web1.params.comand", 1)))
    turned = model.decode(model.canonical(document))
    assert validation.validate(turned, builders.CATALOGUE) == validation.validate(document, builders.CATALOGUE)


@pytest.mark.parametrize(
    ("part", "path"),
    [
        ({"sites": {"s": {"type": "master", "description": "x" * 70_000}}}, ("sites", "s", "description")),
        (
            {"domains": {"acme": {"fqdn": "a.b", "description": "é" * 40_000}}},
            ("domains", "acme", "description"),
        ),
        ({"aliases": {"paths": {"data": "/" * 70_000}}}, ("aliases", "paths", "data")),
        (
            {"servers": {"c1": {"interfaces": {"lan": "::1"}, "labels": {"x" * 70_000: "y"}}}},
            ("servers", "c1", "labels"),
        ),
        ({"roles": {"a": {"type": "x" * 70_000}}}, ("roles", "a", "type")),
        (
            {"overrides": {"D4": {"reason": "x" * 70_000, "author": "a", "expires": "2026-12-01"}}},
            ("overrides", "D4", "reason"),
        ),
    ],
)
def test_no_text_of_a_document_is_longer_than_what_is_carried(part: Any, path: tuple[str, ...]) -> None:
    found = validation.validate(builders.document(**part), builders.CATALOGUE)
    assert [one.path for one in found if one.rule == "S19"] == [path]


def test_a_null_parameter_that_removes_nothing_is_reported() -> None:
    document = builders.document(
        templates={"web": {"type": "process", "params": {"command": ["x"], "environment": {"A": "1", "T": None}}}},
        roles={
            **builders.PLAIN["roles"],
            "web1": {"like": "web", "params": {"environment": {"A": None, "B": None}}},
        },
    )
    found = validation.validate(document, builders.CATALOGUE)
    assert [(one.severity, one.path[-1], one.hint) for one in found] == [
        ("warning", "B", 'remove the key, or write "" for an empty string'),
        ("warning", "T", 'remove the key, or write "" for an empty string'),
    ]


@pytest.mark.parametrize("role_type", ["process", "job"])
def test_a_reference_to_a_missing_role_is_reported_in_every_kind_of_program(role_type):
    program = {"type": role_type, "params": {"command": ["ping", "{address:web9}"]}}
    assert any("{address:web9}" in finding.message for finding in validate_change(put("roles.web1", program)))
