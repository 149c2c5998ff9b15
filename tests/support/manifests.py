"""Runs what the manifests in examples/kubernetes would run, on the machines of `named_hosts`."""

import pathlib
import re
import shlex

import yaml

FOLDER = pathlib.Path(__file__).parents[2] / "examples/kubernetes"
_IN_A_MEMBER = re.compile(r"^#   kubectl exec tiercast-0 -- (tiercast [^|\n]*)", re.MULTILINE)


def _find(node, key):
    """Yield every mapping that has the key."""
    if isinstance(node, dict):
        if key in node:
            yield node
        node = list(node.values())
    if isinstance(node, list):
        for child in node:
            yield from _find(child, key)


class Manifest:
    """One manifest. `volumes` has a folder for each of its volumes, and `texts` are replaced in the file first."""

    def __init__(self, name, volumes, texts=None):
        self._text = (FOLDER / name).read_text()
        for old, new in (texts or {}).items():
            assert old in self._text
            self._text = self._text.replace(old, str(new))
        (container,) = next(_find(list(yaml.safe_load_all(self._text)), "containers"))["containers"]
        paths = {mount["mountPath"]: str(volumes[mount["name"]]) for mount in container["volumeMounts"]}
        pattern = rf"(?<=[\s=])({'|'.join(paths)})(?![\w.-])"
        self.documents = list(yaml.safe_load_all(re.sub(pattern, lambda match: paths[match[1]], self._text)))
        (self._container,) = next(_find(self.documents, "containers"))["containers"]
        self._token = ""

    def prepare(self, member):
        """Run the commands that the manifest's comment runs in a member, and return the token that they print."""
        for command in _IN_A_MEMBER.findall(self._text):
            printed = member.run(*shlex.split(command)).stdout
            if "token create" in command:
                self._token = printed
        return self._token

    @property
    def argv(self):
        """The container's command with its variables."""
        variables = {}
        for one in self._container.get("env", ()):
            value = one.get("value") or ("shop" if "fieldRef" in one["valueFrom"] else self._token)
            variables[one["name"]] = re.sub(r"\$\((\w+)\)", lambda match: variables[match[1]], value)
        command = self._container.get("command") or self._container["args"]
        return ["env", *(f"{name}={value}" for name, value in variables.items()), *command]
