"""Runs what the chart and the manifests in examples/kubernetes would run, on the machines of `named_hosts`."""

import re
import shlex

import yaml

from tests.support import helm

FOLDER, GUIDE = helm.CHECKOUT / "examples/kubernetes", helm.CHECKOUT / "docs/how-to/kubernetes.md"
_IN_A_MEMBER = re.compile(r"^(?:#   )?kubectl exec tiercast-0 -- (tiercast [^|\n]*)", re.MULTILINE)
_VALUES = ("apps.shop={kv:shop/:r}", "backup.passphraseSecret=passphrase", "monitoring.tokenSecret=monitor")


def read(name):
    """Return the objects of a manifest."""
    return list(yaml.safe_load_all((FOLDER / name).read_text()))


def find(node, key):
    """Yield every mapping that has the key."""
    if isinstance(node, dict):
        if key in node:
            yield node
        node = list(node.values())
    if isinstance(node, list):
        for child in node:
            yield from find(child, key)


def from_chart(kind, name="tiercast"):
    """Return an object of the chart, as the guide installs it."""
    objects = filter(None, yaml.safe_load_all(helm.render(*_VALUES)))
    return next(one for one in objects if (one["kind"], one["metadata"]["name"]) == (kind, name))


def check_restricted(pod):
    """Check that a pod meets the restricted Pod Security level, requests resources, and gives each probe a timeout."""
    assert pod["securityContext"]["runAsNonRoot"]
    assert pod["securityContext"]["seccompProfile"] == {"type": "RuntimeDefault"}
    for container in (*pod.get("initContainers", ()), *pod["containers"]):
        assert container["securityContext"]["allowPrivilegeEscalation"] is False
        assert container["securityContext"]["capabilities"] == {"drop": ["ALL"]}
        assert container["resources"]["requests"].keys() == {"cpu", "memory"}
        assert all("timeoutSeconds" in probe for key, probe in container.items() if key.endswith("Probe"))


def _prepare(text, member):
    token = ""
    for command in _IN_A_MEMBER.findall(text):
        printed = member.run(*shlex.split(command)).stdout
        if "token create" in command:
            token = printed
    return token


def apply_network_policy(members):
    """Enforce the network policy with nftables. Every other machine counts as a pod of the members' namespace."""
    policy = from_chart("NetworkPolicy")
    own, clients = policy["spec"]["ingress"]
    assert own == {"from": [{"podSelector": policy["spec"]["podSelector"]}]}
    ports = ", ".join(str(one["port"]) for one in clients["ports"])
    rules = (
        "type filter hook input priority 0; policy drop; iif lo accept; ct state established,related accept; "
        f"ip saddr {{ {', '.join(one.address for one in members)} }} accept; tcp dport {{ {ports} }} accept;"
    )
    for one in members:
        one.run("nft", "-f", "-", input=f"table ip pod {{\nchain ingress {{ {rules} }}\n}}\n")


def prepare_service_monitor(members, volumes):
    """Create the token as the guide does, and return scrape jobs like those of the Prometheus Operator."""
    token = _prepare(GUIDE.read_text().partition("## Monitor")[2].partition("\n## ")[0], members[0]).replace("\n", "")
    monitor = from_chart("ServiceMonitor")
    ports = {port["name"]: port["port"] for port in from_chart("Service")["spec"]["ports"]}
    return [
        {
            "job_name": f"monitor-{number}",
            "scheme": endpoint["scheme"],
            "authorization": {"credentials": token},
            "tls_config": {
                "server_name": endpoint["tlsConfig"]["serverName"],
                "ca_file": str(volumes["ca"] / endpoint["tlsConfig"]["ca"]["configMap"]["key"]),
            },
            "static_configs": [
                {
                    "targets": [f"{one.address}:{ports[endpoint['port']]}"],
                    "labels": {"__meta_kubernetes_pod_name": one.name, "pod": one.name},
                }
                for one in members
            ],
            "relabel_configs": [
                {key.replace("Label", "_label"): value for key, value in rule.items()}
                for rule in endpoint.get("relabelings", ())
            ],
        }
        for number, endpoint in enumerate(monitor["spec"]["endpoints"])
    ]


class Manifest:
    """One example, or an object of the chart. `volumes` has a folder for each of its volumes, and `texts` are replaced
    in the manifest first. The folder `ca` holds what the coordinator adds to the ConfigMap of the clients.
    """

    def __init__(self, source, volumes, texts=None):
        self._text = (FOLDER / source).read_text() if isinstance(source, str) else yaml.safe_dump(source)
        for old, new in (texts or {}).items():
            assert old in self._text
            self._text = self._text.replace(old, str(new))
        (self._container,) = next(find(list(yaml.safe_load_all(self._text)), "containers"))["containers"]
        self._paths = {mount["mountPath"]: str(volumes[mount["name"]]) for mount in self._container["volumeMounts"]}
        self._volumes = volumes

    def prepare(self, member):
        """Run the commands that the manifest's comment runs in a member."""
        _prepare(self._text, member)

    @property
    def argv(self):
        """The container's command with its variables."""
        variables = {}
        for source in self._container.get("envFrom", ()):
            variables |= from_chart("ConfigMap", source["configMapRef"]["name"])["data"]
            variables["TIERCAST_CA"] = (self._volumes["ca"] / "TIERCAST_CA").read_text()
        for one in self._container.get("env", ()):
            if "value" in one:
                variables[one["name"]] = re.sub(r"\$\((\w+)\)", lambda match: variables[match[1]], one["value"])
            else:
                variables[one["name"]] = "shop" if "fieldRef" in one["valueFrom"] else variables[one["name"]]
        command = *self._container.get("command", ()), *self._container.get("args", ())
        words = ["env", *(f"{name}={value}" for name, value in variables.items()), *command]
        pattern = rf"(?<![^\s=])({'|'.join(self._paths)})(?![\w.-])"
        return [re.sub(pattern, lambda match: self._paths[match[1]], word) for word in words]
