"""Maps a path of the flat document back to the place in the source where its value was written."""

from collections.abc import Iterable, Mapping
from typing import Any

import msgspec

from tiercast.api import findings
from tiercast_core.document import bandwidth, maintenance_windows, networks, public_addresses, site_heartbeat
from tiercast_core.document.compiler import layout, role_templates, source

Path = findings.Path


class Origins:
    """Maps the values of one compiled document to the places in the source where they were written."""

    def __init__(self, document: source.SourceDocument, generated: layout.Layout) -> None:
        self._document = document
        self.layout = generated
        self.templates: dict[str, Path] = {}
        """The role definitions from which the compiler has created role templates."""

    def clear(self) -> None:
        """Free the memory of the mapping, which must not be used afterwards."""
        self.layout.break_cycles()

    def source_path(self, path: Path) -> Path:
        """Return the source path for a path of the flat document."""
        section, name, below = path[:1], str(path[1]) if len(path) > 1 else "", path[2:]
        if section == ("roles",) and name in self.layout.roles:
            return self.role_value_path(self.layout.roles[name], below)
        if section == ("servers",) and name in self.layout.servers:
            return self.server_value_path(self.layout.servers[name], below)
        if section == ("sites",) and name in self.layout.sites:
            return self._site_value_path(self.layout.sites[name], below)
        if section == ("templates",) and name in self.templates:
            return (*self.templates[name], *below)
        if section == ("templates",) and name in self._document.templates:
            return self.template_value_path(name, below)
        if section == ("applications",) and below == ("window",) and not self._at(path):
            return (*path[:2], "rollout", "window")
        return self._structure_value_path(path) if section == ("structure",) else path

    def is_default(self, path: Path) -> bool:
        """Return whether a source path stands for a default value, which is not written anywhere."""
        return any(path[:length] in self.layout.defaults for length in range(2, len(path) + 1))

    def default_places(self) -> frozenset[Path]:
        """Return the paths of the sites and servers that are not written anywhere."""
        return frozenset(path for path in self.layout.defaults if path[0] in {"sites", "servers"} and not path[2:])

    def role_layer_paths(self, role: layout.Role) -> list[Path]:
        """Return the source paths of a role's definitions and templates, starting with the most specific one."""
        own = [path for path, _layer in role.definition.layers]
        return own + self._template_chain_paths(role.definition.field("like"))

    def variable_scopes(self, role: layout.Role) -> layout.Scopes:
        """Return the variables that are in scope for a role, starting with the most specific ones."""
        return layout.scopes_of(role, self._document)

    def role_value_path(self, role: layout.Role, below: Path) -> Path:
        """Return the path in the source document at which one of a role's values is written. `below` is the value's
        path within the role.
        """
        paths = self.role_layer_paths(role) if below else [path for path, _layer in role.definition.layers]
        result = self._best_matching_source_path(paths, below)
        if below[:2] == ("params", "files") and len(below) > 2:
            file = result[: len(result) - len(below) + 3]
            if below[3:] in {(), ("text",)} and self._depth((*file, "template")) > len(file):
                return (*file, "template")
        return result

    def template_value_path(self, template: str, below: Path) -> Path:
        """Return the source path at which a template, or one that it extends, has a value."""
        return self._best_matching_source_path(self._template_chain_paths(template), below)

    def nearest_value(self, path: Path) -> object:
        """Return what is written at a source path, or at the longest part of the path that exists."""
        return self._at(path[: self._depth(path)])

    def _template_chain_paths(self, template: str | None) -> list[Path]:
        lineage = role_templates.inheritance_chain(self._document.templates, template)
        return [source.template_path(self._document, name) for name in lineage]

    def server_value_path(self, server: layout.Server, below: Path) -> Path:
        """Return the path in the source document at which one of a server's values is written. `below` is the
        value's path within the server.
        """
        below = ("public",) if below == ("labels", public_addresses.LABEL) else below
        for path in server.paths:
            if below[:1] == ("interfaces",) and below[1:] in {(), (layout.INTERFACE,)}:
                if isinstance(self._at(path), str):
                    return path
                if self._at((*path, "address")) is not None:
                    return (*path, "address")
            if self._depth((*path, *below)) == len(path) + len(below):
                return (*path, *below)
        return (*server.paths[0], *below)

    def _site_value_path(self, site: layout.Site, below: Path) -> Path:
        """Return the source path of one of a site's values. `below` is the value's path within the site.

        An empty `below` stands for the site's roles as a whole. If the site defines roles itself, the result is
        then the site's path. Otherwise, the result is the path of the nearest site template that defines roles.
        """
        layers = site.blueprint.layers
        if not below:
            return next((path for path, layer in layers if layer.roles), layers[0][0])
        fields: dict[Path, Path] = {
            ("labels", networks.LABEL): ("network",),
            ("labels", site_heartbeat.LABEL): ("heartbeat",),
            ("labels", bandwidth.UPLINK_LABEL): ("uplink",),
            ("labels", maintenance_windows.LABEL): ("window",),
        }
        return self._best_matching_source_path((path for path, _layer in layers), fields.get(below, below))

    def _structure_value_path(self, path: Path) -> Path:
        server = self.layout.servers.get(str(path[2])) if len(path) > 2 else None
        if server is None or self._depth(path) == len(path):
            return path
        listed = self._at(path[:3]) or ()
        generated = sorted((r for r in server.roles if r.placed_at[0] != "structure"), key=lambda r: r.name)
        return generated[int(path[3]) - len(listed)].placed_at if len(path) > 3 else server.paths[0]

    def _best_matching_source_path(self, layers: Iterable[Path], below: Path) -> Path:
        """Return the source path of a value that may be defined in several places, such as a site and its site
        templates. `layers` are the paths of those places, and `below` is the value's path within each.

        The place that contains the longest prefix of `below` is chosen. In a tie, the first place wins.
        """
        return (*max(layers, key=lambda layer: self._depth((*layer, *below)) - len(layer)), *below)

    def _depth(self, path: Path) -> int:
        value: Any = self._document
        for depth, step in enumerate(path):
            value = _child_value(value, step)
            if value is None:
                return depth
        return len(path)

    def _at(self, path: Path) -> Any:  # noqa: ANN401 any part of a document
        value: Any = self._document
        for step in path:
            value = _child_value(value, step)
        return value


def _child_value(value: object, step: str | int) -> object:
    """Return the field, key or list item `step` of a value in the source document, or None if it is missing."""
    if isinstance(value, msgspec.Struct):
        part = getattr(value, str(step), None)
        return None if part == {} else part
    if isinstance(value, Mapping):
        return value.get(step)
    if isinstance(value, list | tuple) and isinstance(step, int) and step < len(value):
        return value[step]
    return None
