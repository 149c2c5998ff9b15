"""The demo's editions are made from the example, and are right before anything of them is run."""

import pytest

from bench.demo import addresses, cluster, documents, engine, preflight
from tiercast import errors
from tiercast_core.document import reading
from tiercast_core.host import role_types

EDITIONS = (documents.EXAMPLE, documents.CHANGE, documents.WITHOUT_NORTH, documents.CORRECTED)


def text_of(wanted: documents.Edition) -> str:
    text = addresses.document().read_text(encoding="utf-8")
    for edition in EDITIONS:
        text = documents.edited(text, edition.edits)
        if edition is wanted:
            return text
    raise AssertionError(f"{wanted.revision} is no edition")


@pytest.mark.parametrize("edition", EDITIONS, ids=lambda edition: str(edition.revision))
def test_an_edition_is_valid_without_a_warning(edition: documents.Edition) -> None:
    source = reading.Source("two-sites.yaml", text_of(edition).encode())
    evaluated = reading.check([source], role_types.load())
    assert [f"{found.rule} {found.message}" for found in evaluated.findings] == []


@pytest.mark.parametrize("edition", EDITIONS, ids=lambda edition: str(edition.revision))
def test_every_program_has_an_expected_response(edition: documents.Edition) -> None:
    source = reading.Source("two-sites.yaml", text_of(edition).encode())
    document = reading.check([source], role_types.load()).document
    assert document is not None
    core = {"mic1", "dc1", "ws1", "icc1", "icn1"}
    assert {str(name) for name in document.roles} - core == set(edition.programs)


def test_the_revisions_follow_the_basic_document_one_by_one() -> None:
    assert [edition.revision for edition in EDITIONS] == list(range(documents.BASIC + 1, documents.BASIC + 5))


def test_an_edit_that_does_not_fit_is_reported() -> None:
    with pytest.raises(errors.UsageError, match="occurs 0 times"):
        documents.edited("a: 1\n", [documents.Edit("b: 1", "b: 2")])


def test_every_port_of_every_edition_is_looked_at_before_the_start() -> None:
    needed = preflight.needed()
    for edition in EDITIONS:
        for program in edition.programs.values():
            assert (addresses.PLACES[program.server].address, program.port) in needed


def test_a_private_etcd_stands_where_nothing_else_of_the_demo_does() -> None:
    for kind in engine.Kind:
        assert not engine.endpoints(kind) & preflight.needed()
        assert bool(engine.words(kind)) == bool(engine.endpoints(kind)) == (kind is not engine.Kind.RAFT)
    assert engine.words(engine.Kind.ETCD3)[1].count(":2379") == 3


def test_the_demo_runs_without_etcd_and_lists_what_else_to_install(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("PATH", "/nowhere")
    engine.check(engine.Kind.RAFT)
    with cluster.World() as at:
        engine.start(at, engine.Kind.RAFT)
        assert at.helpers == []
    assert engine.leads(engine.Kind.RAFT)
    with pytest.raises(errors.NotFoundError) as raised:
        engine.check(engine.Kind.ETCD)
    assert "etcd-server" in raised.value.hint


def test_the_end_of_a_world_closes_the_pipes_of_a_command_that_was_not_waited_for() -> None:
    with cluster.World() as at:
        running = at.begin("--version")
    assert running.stdout.closed
    assert running.stderr.closed
