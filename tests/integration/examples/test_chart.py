"""Helm lints and renders the chart. `test_unattended_cluster.py` runs what its containers would run."""

import functools
import json

import msgspec
import pytest
import yaml

from coordinator.accounts.pods import grants, kubernetes
from coordinator.request import permissions
from coordinator.runtime.cluster import member_list
from tests.support import helm, manifests
from tiercast.connection import selection
from tiercast_core import program

pytestmark = pytest.mark.integration
EVERYTHING = (
    "apps.shop={kv:shop/:r,reveal:shop/}",
    "apps.bank/worker={kv:bank/:rw}",
    "backup.passphraseSecret=passphrase",
    "monitoring.tokenSecret=monitor",
    "monitoring.labels.release=prometheus",
    "existingSecret=shared",
    "storage.className=fast",
    "nodeSelector.disk=ssd",
    "networkPolicy.extraClients[0].ipBlock.cidr=192.0.2.0/24",
)


@functools.cache
def render(*values, release="tiercast"):
    return [one for one in yaml.safe_load_all(helm.render(*values, release=release)) if one]


def select(objects, kind, name=None):
    return [one for one in objects if one["kind"] == kind and name in {None, one["metadata"]["name"]}]


def read_settings(objects):
    (config_map,) = select(objects, "ConfigMap", "tiercast-settings")
    return msgspec.json.decode(config_map["data"][kubernetes.SETTINGS_KEY], type=kubernetes.ChartSettings)


@pytest.mark.parametrize("values", [(), EVERYTHING])
def test_helm_finds_no_fault(values):
    done = helm.run("lint", "--strict", helm.CHART, *(f"--set={one}" for one in ("image=tiercast", *values)))
    assert done.returncode == 0, done.stdout + done.stderr


def test_the_chart_has_the_current_version_and_its_schema_has_every_value():
    chart, values = (yaml.safe_load((helm.CHART / name).read_text()) for name in ("Chart.yaml", "values.yaml"))
    assert chart["version"] == chart["appVersion"] == program.VERSION
    schema = json.loads((helm.CHART / "values.schema.json").read_text())
    assert schema["properties"].keys() == {*values, "global"}
    assert [area for area in permissions.AREAS if area not in schema["definitions"]["scope"]["pattern"]] == ["people"]


@pytest.mark.parametrize(
    "value",
    ["image=", "members=4", "member=3", "apps.shop=kv:shop/:r", "apps.shop={kv:shop/:read}", "apps.Shop={kv}"],
)
def test_an_invalid_value_is_rejected_by_name(value):
    done = helm.run("template", "tiercast", helm.CHART, "--set=image=tiercast", f"--set={value}")
    assert done.returncode != 0
    assert value.partition("=")[0].rpartition(".")[2] in done.stderr


def test_two_renders_with_an_existing_secret_are_equal_and_a_generated_secret_outlasts_the_release():
    assert helm.render(*EVERYTHING) == helm.render(*EVERYTHING)
    assert select(render(*EVERYTHING), "Secret") == []
    for kept in (*select(render(), "Secret"), *select(render(*EVERYTHING), "PersistentVolumeClaim")):
        assert kept["metadata"]["annotations"] == {"helm.sh/resource-policy": "keep"}


def test_every_pod_meets_the_restricted_level_and_every_probe_has_a_timeout():
    pods = list(manifests.find(render(*EVERYTHING), "containers"))
    assert len(pods) == 3
    for pod in pods:
        manifests.check_restricted(pod)
        assert pod["nodeSelector"] == {"disk": "ssd"}


def test_the_coordinator_understands_the_settings_and_may_touch_only_its_config_maps():
    objects = render(*EVERYTHING)
    settings = read_settings(objects)
    granted, warnings = grants.parse_chart_scopes(settings.service_accounts)
    assert ({name: list(map(str, scopes)) for name, scopes in granted.items()}, warnings) == (
        {
            "shop/shop": ["kv:/kv/shop/:r", "reveal:shop/"],
            "bank/worker": ["kv:/kv/bank/:rw"],
            "shop/tiercast-backup": ["backup"],
        },
        [],
    )
    clients = select(objects, "ConfigMap", "tiercast-client")
    assert {f"{one['metadata']['namespace']}/tiercast-client" for one in clients} == {*settings.client_config_maps}
    assert all(one["data"].keys() == {selection.SERVER, selection.TOKEN_FILE} for one in clients)
    rights = {
        (f"{role['metadata']['namespace']}/{name}", *rule["resources"], *rule["verbs"])
        for role in select(objects, "Role")
        for rule in role["rules"]
        for name in rule["resourceNames"]
    }
    patches = {(name, "configmaps", "patch") for name in settings.client_config_maps}
    assert rights == {("shop/tiercast-settings", "configmaps", "get"), *patches}
    assert read_settings(render()).service_accounts == {}


def test_another_application_restarts_no_member():
    assert select(render("apps.shop={kv:shop/:r}"), "StatefulSet") == select(render(), "StatefulSet")


def test_the_number_of_members_changes_a_field_that_kubernetes_keeps_immutable(tmp_path):
    (three,), (five,) = (select(render(f"members={count}", release="kv"), "StatefulSet") for count in (3, 5))
    assert three["spec"]["volumeClaimTemplates"] != five["spec"]["volumeClaimTemplates"]
    variables = {one["name"]: one["value"] for one in next(manifests.find(five, "env"))["env"]}
    listed = member_list.parse(variables["TIERCAST_MEMBERS"], "kv-4", tmp_path)
    assert (len(listed.members), listed.own) == (five["spec"]["replicas"], "kv-4.kv-members.shop.svc")


def test_the_immutable_fields_are_those_of_the_manifests_of_the_previous_release():
    (members,) = select(render(), "StatefulSet")
    fields = ("selector", "serviceName", "podManagementPolicy", "volumeClaimTemplates")
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "10Gi"}}}
    assert [members["spec"][field] for field in fields] == [
        {"matchLabels": {"app.kubernetes.io/name": "tiercast"}},
        "tiercast-members",
        "Parallel",
        [{"metadata": {"name": "data"}, "spec": claim}],
    ]


def test_the_network_policy_admits_the_namespaces_of_the_applications_to_the_ports_of_the_service():
    objects = render(*EVERYTHING)
    (policy,), (service,) = select(objects, "NetworkPolicy"), select(objects, "Service", "tiercast")
    assert policy["spec"]["podSelector"]["matchLabels"] == service["spec"]["selector"]
    clients = policy["spec"]["ingress"][1]
    assert [one["port"] for one in clients["ports"]] == [one["port"] for one in service["spec"]["ports"]]
    assert next(manifests.find(clients, "values"))["values"] == ["bank", "shop"]
    assert clients["from"][-1] == {"ipBlock": {"cidr": "192.0.2.0/24"}}


def test_the_service_monitor_selects_only_the_service_for_clients():
    objects = render(*EVERYTHING)
    (monitor,) = select(objects, "ServiceMonitor")
    wanted = monitor["spec"]["selector"]["matchLabels"].items()
    selected = [one for one in select(objects, "Service") if wanted <= one["metadata"]["labels"].items()]
    assert [one["metadata"]["name"] for one in selected] == ["tiercast"]
    assert monitor["metadata"]["labels"]["release"] == "prometheus"
