"""Rule D13 treats every feature and every reader alike, by the last known version."""

import msgspec
import pytest

from tests.support import builders, feature_rows
from tiercast_core.document import expansion, topology
from tiercast_core.document.rules import versions
from tiercast_core.host import role_types

pytestmark = pytest.mark.usefixtures("example_features")
CATALOGUE = role_types.load()
CHANGES = {
    "keys": lambda plain: plain.update(keys={"publish": ["flags/"]}),
    "secrets": lambda plain: plain["roles"]["web1"]["params"].update(secrets={"db": {"from": "db/a"}}),
    "artifacts": lambda plain: plain["roles"]["web1"]["params"].update(artifacts={"app": "app/1"}),
    "jobs": lambda plain: plain["roles"].update(web1={"type": "job", "params": {"command": ["a"]}}),
    "position": lambda plain: plain["roles"]["web1"]["params"].update(position=["a"]),
}
BEFORE = expansion.expand(builders.document())


def expanded(feature):
    plain = builders.written(builders.document())
    CHANGES[feature](plain)
    return expansion.expand(msgspec.convert(plain, type(BEFORE.document)))


def verdicts(feature, older, before=BEFORE, restarting=("web1",)):
    return [one.forbids for one in versions.obstacles(before, expanded(feature), CATALOGUE, older, restarting)]


@pytest.mark.parametrize("feature", CHANGES)
def test_only_a_connected_server_blocks_a_feature_and_only_when_it_is_introduced(feature):
    assert verdicts(feature, {"n1": versions.InstalledVersions(feature_rows.OLD)}) == [True]
    assert verdicts(feature, {"n1": versions.InstalledVersions(feature_rows.OLD, connected=False)}) == [False]
    assert verdicts(feature, {"n1": versions.InstalledVersions(feature_rows.OLD)}, before=expanded(feature)) == [False]
    assert verdicts(feature, {"n1": versions.InstalledVersions(feature_rows.NEW)}) == []


@pytest.mark.parametrize(
    ("role", "blocked"),
    [("web1", {"keys"}), ("icn1", {"keys", "secrets"}), ("mic1", {"keys", "secrets", "artifacts", "jobs"})],
)
def test_an_old_worker_process_blocks_the_features_that_its_roles_must_know(role, blocked):
    server = BEFORE.roles[role].server
    (node,) = (node for node in topology.nodes(BEFORE, server) if BEFORE.roles[role] in node.roles)
    older = {server: versions.InstalledVersions(feature_rows.NEW, {node.name: feature_rows.OLD})}
    assert {feature for feature in CHANGES if verdicts(feature, older) == [True]} == blocked
    (obstacle,) = versions.obstacles(BEFORE, expanded("keys"), CATALOGUE, older)
    assert "upgrade refresh" in obstacle.steps[0]


def test_a_new_parameter_must_not_restart_a_program_that_the_plan_leaves_running():
    (node,) = (node for node in topology.nodes(BEFORE, "n1") if BEFORE.roles["web1"] in node.roles)
    assert verdicts(
        "position", {"n1": versions.InstalledVersions(feature_rows.NEW, {node.name: feature_rows.OLD})}, restarting=()
    ) == [True]
