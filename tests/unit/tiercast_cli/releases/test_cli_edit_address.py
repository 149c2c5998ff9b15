"""`tiercast edit` shows the address of a replaced machine, even if the document leaves that server to the defaults."""

import msgspec
import pytest

from tests.support import fake_mic, source_documents, terminal
from tiercast.api import base, views
from tiercast_core.document import initial_document, model, reading, redundancy
from tiercast_core.document.compiler import running

Verb = base.Verb
OLD, NEW = "10.1.0.13", "10.1.0.33"
NO_ADDRESS = f"no_address: {OLD}:7401 is not an address of this machine"
BRANCH = "schema: tiercast/2\n# the branches\nsites:\n  north: {servers: {n1: 10.2.0.21}}  # the first\n"
CLUSTER = redundancy.with_coordinators(
    initial_document.basic_document(
        server="c1", address="10.1.0.11", site="central", master_domain="acme", fqdn="acme.test"
    ),
    {"c2": "10.1.0.12", "c3": OLD},
)
DETAILED = msgspec.structs.replace(
    CLUSTER,
    sites={"central": model.Site("master", ("acme",), "Head office", {"floor": "2", "tiercast.uplink": "10Mbit"})},
    servers={
        **CLUSTER.servers,
        "c3": model.Server({"lan": OLD, "san": "10.9.0.13"}, "lan", {"rack": "010"}, {"data": "/srv/data"}),
    },
)


def compile_for(system, files):
    sources = [reading.Source(file.name, file.text.encode()) for file in files]
    result = reading.read_traced(sources, source_documents.CATALOGUE, running.RunningSystem(model.canonical(system)))
    assert result.reading.findings == ()
    return result.reading.document


def prepare(tmp_path, file, system=CLUSTER, reason=NO_ADDRESS, editor=f"sed -i s/{OLD}/{NEW}/"):
    """Return a terminal and the active document of a system in which the coordinator on c3 reports the reason."""
    cli, active = terminal.Terminal(tmp_path), compile_for(system, [file])
    cli.environment |= {"TMPDIR": str(tmp_path), "VISUAL": editor}
    rows = tuple(views.RoleRow(f"{kind}3", kind, "", "c3", "central", "failed", reason) for kind in ("mic", "ws"))
    cli.system.answers |= {
        Verb.SHOW: base.Shown(fake_mic.REVISION, (file,)),
        Verb.BASIS: base.Basis(model.canonical(active).decode()),
        Verb.ROLES: views.RolesView(fake_mic.ACTIVE, len(rows), {}, rows, ""),
        Verb.PLAN: msgspec.structs.replace(fake_mic.PLANNED, base=fake_mic.ACTIVE),
    }
    return cli, active


@pytest.mark.parametrize("system", [CLUSTER, DETAILED], ids=["plain", "with labels"])
@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("chain.yaml", BRANCH),
        ("chain.yaml", BRANCH.replace("\n", "\r\n")),
        ("chain.yaml", "schema: tiercast/2"),
        ("chain.json", '{"schema": "tiercast/2", "sites": {"north": {"servers": {"n1": "10.2.0.21"}}}}'),
        ("chain.yaml", f"{BRANCH}  central: {{servers: {{c1: 10.1.0.11}}}}\n"),
        ("chain.yaml", f"{BRANCH}  central:\n    type: master\n"),
        ("chain.yaml", f"{BRANCH}  central: {{servers: {{c3: {OLD}}}}}\n"),
    ],
)
def test_replacing_the_address_changes_nothing_else(tmp_path, system, name, text):
    cli, active = prepare(tmp_path, base.File(name, text), system)
    done = cli.run("edit", "--yes")
    assert (done.exit, done.stderr.count("added c3")) == (0, OLD not in text), done
    (file,) = cli.system.request(Verb.APPLY).source.files
    assert model.canonical(compile_for(active, [file])) == model.canonical(active).replace(OLD.encode(), NEW.encode())
    assert file.text.count("# the") == text.count("# the")


def test_the_original_file_keeps_the_new_address(tmp_path):
    cli, active = prepare(tmp_path, original := base.File("chain.yaml", BRANCH))
    cli.run("edit", "--yes")
    moved = compile_for(active, cli.system.request(Verb.APPLY).source.files)
    assert compile_for(moved, [original]).servers["c3"].interfaces == {"lan": NEW}


@pytest.mark.parametrize(("reason", "editor"), [(NO_ADDRESS, "true"), ("port_taken: 7401", f"sed -i s/{OLD}/{NEW}/")])
def test_nothing_is_applied_without_an_edit_or_for_another_fault(tmp_path, reason, editor):
    cli, _ = prepare(tmp_path, base.File("chain.yaml", BRANCH), reason=reason, editor=editor)
    assert "nothing was changed" in cli.run("edit", "--yes").stderr
    assert Verb.APPLY not in [verb for verb, _ in cli.system.requests]
