"""A server holds the artifacts and secrets of everything that it may have to run."""

from tiercast_core.document import artifact_references, secret_references
from tiercast_core.propagation import needs
from tiercast_core.propagation.protocol import messages, objects


def artifact(number):
    return artifact_references.Reference(f"shop/{number}", str(number) * 64)


def items(number):
    return needs.ArtifactsAndSecrets(
        {"shop": (artifact(number),)}, frozenset({secret_references.Reference("db", f"pin{number}")})
    )


def test_every_revision_that_may_run_is_fetched_and_older_parameters_are_kept():
    previous, active, prepared = (objects.RevisionPointer(number, f"d{number}") for number in (4, 5, 6))
    target = objects.Target(1, 1, active, prepared, "r5", 1, unconfirmed=objects.Unconfirmed(previous, 60.0))
    documents = {f"d{number}": items(number) for number in (1, 3, 4, 5)}
    fallback = needs.LastGoodParams("process", {"artifacts": {"app": str(artifact(2))}})
    job = messages.RoleAck("report", messages.Level.READY, messages.Outcome.OK, artifacts=(str(artifact(1)),))

    needed = needs.of_server(target, "d3", documents, [fallback], [job])

    assert set(needed.artifacts.values()) == {artifact(3), artifact(4), artifact(5)}
    assert {secret.pin for secret in needed.secrets} == {"pin3", "pin4", "pin5"}
    assert needed.kept == {artifact(1).digest, artifact(2).digest}
    assert needed.lacks_document, "the prepared revision has not arrived"


def test_a_revision_names_what_the_server_lacks():
    assert list(items(1).describe_missing({"pin1"})) == ["the artifact shop/1"]
    assert list(items(1).describe_missing({artifact(1).digest})) == ["the secret db"]
