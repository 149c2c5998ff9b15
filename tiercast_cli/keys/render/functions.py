"""Implements the functions and names that a template of `kv render` can use. The module is pure."""

from collections.abc import Callable, Collection, Mapping
from typing import Any, Protocol

import jinja2
import msgspec

from tiercast import errors
from tiercast.api import findings, service_messages, services
from tiercast.common import key_names, key_secrets, wording
from tiercast.connection import api_client
from tiercast_cli.keys.render import key_index, snapshot
from tiercast_core.document.compiler import failed_conversions, sandbox, template_values, template_warnings

USAGE = {
    "key": "key(NAME) or key(NAME, DEFAULT)",
    "keys": "keys(PREFIX)",
    "dirs": "dirs(PREFIX)",
    "services": "services(NAME) or services(NAME, site=SITE)",
    "env": "env(NAME) or env(NAME, DEFAULT)",
}
STEPS_PER_ITEM, CHARACTERS_PER_ITEM, PER_BYTE = 400, 1024, 4
"""What a key or an instance that has been read, and each byte of a value, adds to the limits of the sandbox."""
_ACKS, _ETCD_KEYS = "/acks/", "/kv//"
_ETCD_HINT = f"keys from etcd keep their leading slash, so add --key-prefix {_ETCD_KEYS}"
_REQUIRED = sentinel("_REQUIRED")


class LackingSecretsError(template_values.HintedError):
    def __init__(self, entries: Collection[str], hint: str) -> None:
        names = wording.listing(map(key_secrets.to_secret_name, sorted(entries)))
        super().__init__(f"the template cannot get these secrets of the folder: {names}", hint)


class Reader(Protocol):
    """Gives a template its data. Errors pass through the template unchanged."""

    def read_keys(self, selection: snapshot.Selection) -> snapshot.Values:
        """Return the keys, with the markers that declare secrets."""

    def read_secrets(self, folder: str, entries: Collection[str]) -> snapshot.Values:
        """Return the values of those declared entries of a folder whose secrets exist."""

    def has_keys(self, selection: snapshot.Selection) -> bool:
        """Return whether the caller can read any of the keys. They do not become a part of the snapshot."""

    def is_empty(self, selection: snapshot.Selection) -> bool:
        """Return whether the caller may read the keys, and there are none."""

    def read_services(self, site: str) -> services.ServiceList: ...

    def look_up_service(self, name: str) -> service_messages.NameLookup: ...

    def find_unknown_sites(self, sites: str) -> list[tuple[str, str]]:
        """Return a message and a hint for each of the sites that does not exist."""

    def read_place(self) -> tuple[str, str]:
        """Return the names of the local server and of its site."""


class _Instance(dict[str, Any]):
    """A service as a template sees it. An error about a field names the instance."""

    def __init__(self, service: services.Service) -> None:
        super().__init__(msgspec.structs.asdict(service))
        self._endpoint, self._subject = service.endpoint, f"the instance {service.role} on {service.server}"

    def __getitem__(self, name: str) -> object:
        value = super().__getitem__(name)
        if value is None:
            template_warnings.CURRENT.get().note_none(f"{self._subject} has no {name}")
        return value

    def __missing__(self, name: str) -> object:
        if name != "endpoint":
            reason = f"has no field {name!r}; its fields are {', '.join(self)} and endpoint"
        elif self._endpoint is None:
            reason = f"has no endpoint, because it has no {'port' if self['address'] else 'address'}"
        else:  # it is not stored, so that `tojson` gives what `tiercast services -o json` does
            return self._endpoint
        return jinja2.StrictUndefined(f"{self._subject} {reason}")

    def get(self, name: str, default: object = None) -> object:
        return self[name] if name in self or (name == "endpoint" and self._endpoint) else default


class _Place(template_values.TemplateObject):
    """The local server or its site. The name is read only if the template uses it, because a laptop has none."""

    def __init__(self, read: Callable[[], str]) -> None:
        self._read = read

    @property
    def name(self) -> str:  # type: ignore[override]  # nothing assigns it
        return self._read()

    def __eq__(self, other: object) -> bool:
        return other is self or other == self.name

    def __hash__(self) -> int:
        return hash(self.name)


class Functions:
    """The data of one rendering. A repeated call returns the same object, and therefore costs almost nothing."""

    def __init__(
        self, reader: Reader, environment: Mapping[str, str], key_prefix: str, *, hides_secrets: bool = False
    ) -> None:
        """With `hides_secrets`, the template gets a placeholder instead of each secret."""
        self._reader, self._environment, self._key_prefix = reader, environment, key_prefix
        self._hides_secrets, self.has_secrets = hides_secrets, False
        self._index = key_index.KeyIndex(self._fetch)
        self._results: dict[tuple[str, ...], Any] = {}
        self.empty_prefixes: dict[str, None] = {}
        """The prefixes that have matched no key and have caused no warning, in the order of their first use."""

    def names(self) -> dict[str, object]:
        return {
            **{name: _bind(getattr(self, f"_{name}"), usage) for name, usage in USAGE.items()},
            "server": _Place(lambda: self._cached(("place",), self._reader.read_place)[0]),
            "site": _Place(lambda: self._cached(("place",), self._reader.read_place)[1]),
        }

    def _cached(self, call: tuple[str, ...], compute: Callable[[], Any]) -> Any:  # noqa: ANN401 any value of a template
        if call not in self._results:
            self._results[call] = compute()
        return self._results[call]

    def _fetch(self, selection: snapshot.Selection) -> snapshot.Values:
        try:
            values = self._reader.read_keys(selection)
        except errors.TiercastError as error:
            is_outside = self._key_prefix != snapshot.USER_KEYS and not selection.name.startswith(snapshot.USER_KEYS)
            if not is_outside or api_client.code_of(error) not in key_index.DENIED:
                raise
            hint = f"--key-prefix applies only to relative names, so write {selection.name[1:]!r} in the template"
            raise template_values.HintedError(error.message, hint) from error
        _extend_limits(len(values), sum(map(len, values.values())))
        return values

    def _select(self, name: str, *, prefix: bool) -> snapshot.Selection:
        if not prefix and name in {"", snapshot.USER_KEYS}:
            raise jinja2.TemplateRuntimeError("the name of a key must not be empty")
        absolute = name if name.startswith("/") else self._key_prefix + name
        if absolute.startswith(_ACKS):
            raise jinja2.TemplateRuntimeError(f"the keys under {_ACKS} belong to no snapshot of the store")
        return snapshot.Selection(absolute, prefix)

    def _read_entries(self, selection: snapshot.Selection, *, needs_values: bool) -> snapshot.Values:
        """Return the selected keys, and the entries that `kv apply` has stored as secrets."""
        found, folder = self._index.read(selection), selection.name.rpartition("/")[0] + "/"
        values = {key: value for key, value in found.items() if not key_secrets.is_marker(key)}
        declared = set(key_secrets.list_secrets(found))
        if selection.name != folder and (selection.prefix or not found):  # the folder's markers are not selected
            neighbours = self._cached(("secrets", folder), lambda: self._list_secrets(folder))
            declared.update(filter(selection.contains, neighbours))
        if not declared or not needs_values:
            return values | dict.fromkeys(declared, b"")
        by_folder: dict[str, list[str]] = {}
        for entry in sorted(declared):
            top = f"{snapshot.USER_KEYS}{snapshot.top_folder(snapshot.Selection(entry, prefix=False))}/"
            by_folder.setdefault(max(folder, top, key=len), []).append(entry)
        secrets = {key: value for own in by_folder.items() for key, value in self._reader.read_secrets(*own).items()}
        if lacking := declared - secrets.keys():
            raise LackingSecretsError(lacking, "apply the file again, or set the secret with `tiercast secret put`")
        self.has_secrets = True
        _extend_limits(len(secrets), sum(map(len, secrets.values())))
        return values | (dict.fromkeys(secrets, key_secrets.PLACEHOLDER.encode()) if self._hides_secrets else secrets)

    def _list_secrets(self, folder: str) -> list[str]:
        """Return the secrets that a folder itself declares. A reader of single keys cannot know of them."""
        if folder == snapshot.USER_KEYS or not folder.startswith(snapshot.USER_KEYS):
            return []
        try:
            markers = self._index.read(snapshot.Selection(folder + key_names.TYPE_MARKER, prefix=True))
        except errors.TiercastError as error:
            if api_client.code_of(error) not in key_index.DENIED:
                raise
            return []
        return key_secrets.list_secrets(markers)

    def _read(self, selection: snapshot.Selection, *, needs_values: bool = True) -> snapshot.Values:
        values = self._read_entries(selection, needs_values=needs_values)
        sandbox.METER.get().spend(1 + len(values) + sum(map(len, values.values())) // 64)
        if not values and {"*", "?"} & set(selection.name):
            template_warnings.record(
                f"reads {selection.name}, which is no pattern and matches no key",
                "give keys() or dirs() only the part before the wildcard",
            )
        elif not values and (folder := self._find_etcd_folder(selection)):
            template_warnings.record(f"finds nothing at {selection.name}, but {folder} has keys", _ETCD_HINT)
        elif not values and selection.name.startswith(self._key_prefix) and self._is_key_prefix_empty():
            template_warnings.record(f"reads from {self._key_prefix}, which has no keys", "check --key-prefix")
        elif not values and selection.prefix:
            self.empty_prefixes[selection.name] = None
        return values

    def _is_key_prefix_empty(self) -> bool:
        whole = snapshot.Selection(self._key_prefix, prefix=True)
        return self._key_prefix != snapshot.USER_KEYS and self._cached(("empty",), lambda: self._reader.is_empty(whole))

    def _find_etcd_folder(self, selection: snapshot.Selection) -> str:
        """Return the selection's top-level folder with etcd's leading slash, if only that spelling has keys."""
        if self._key_prefix != snapshot.USER_KEYS or selection.name.startswith(_ETCD_KEYS):
            return ""
        name = snapshot.top_folder(selection)

        def has_keys(root: str) -> bool:
            return self._reader.has_keys(snapshot.Selection(root + name, prefix=True))

        is_missed = self._cached(("etcd", name), lambda: has_keys(_ETCD_KEYS) and not has_keys(snapshot.USER_KEYS))
        return _ETCD_KEYS + name if is_missed else ""

    def _key(self, name: object, default: object = _REQUIRED) -> object:
        selection = self._select(_as_text(name), prefix=False)
        for key, value in self._read(selection).items():
            return _decode(value, key)
        if default is _REQUIRED:
            hint = "write the key, or give a default, as in key(NAME, DEFAULT)"
            raise template_values.HintedError(
                f"the key {selection.name} does not exist", _ETCD_HINT if self._find_etcd_folder(selection) else hint
            )
        return default

    def _keys(self, prefix: object) -> object:
        selection = self._select(_as_text(prefix), prefix=True)

        def build() -> dict[str, str]:
            items = sorted(self._read(selection).items())
            return {key.removeprefix(selection.name): _decode(value, key) for key, value in items}

        return self._cached(("keys", selection.name), build)

    def _dirs(self, prefix: object) -> object:
        text = _as_text(prefix)
        selection = self._select(text and text.removesuffix("/") + "/", prefix=True)

        def build() -> list[str]:
            keys = self._read(selection, needs_values=False)
            parts = (key.removeprefix(selection.name).partition("/") for key in keys)
            return sorted({name for name, slash, _rest in parts if name and slash})

        return self._cached(("dirs", selection.name), build)

    def _env(self, name: object, default: object = _REQUIRED) -> object:
        variable = _as_text(name)
        if (value := self._environment.get(variable)) is not None:
            return value
        if default is _REQUIRED:
            raise template_values.HintedError(
                f"the environment variable {variable} is not set",
                "set the variable, or give a default, as in env(NAME, DEFAULT)",
            )
        return default

    def _services(self, template: object = "", *, site: object = "") -> object:
        name, sites = _as_text(template), _as_text(site)
        return self._cached(("services", name, sites), lambda: self._list_instances(name, sites))

    def _list_instances(self, name: str, sites: str) -> list[_Instance]:
        everything = self._reader.read_services(sites).services
        matching = services.ServiceList(everything).like(name).services
        matching = matching or tuple(one for one in everything if one.role == name)
        _extend_limits(len(matching), 0)
        sandbox.METER.get().spend(1 + len(matching) + len(everything) // 16)
        for message, hint in self._reader.find_unknown_sites(sites) if sites and not everything else ():
            template_warnings.record(f"lists the services of a site, but {message}", hint)
        if name and not matching and not (lookup := self._reader.look_up_service(name)).is_defined:
            known = {lookup.similar_template, *(word for one in everything for word in (one.like, one.role))} - {""}
            template_warnings.record(
                f"lists the services {name!r}, but the active document has no role or template of that name",
                findings.suggest(name, sorted(known), "run `tiercast services` to see the names"),
            )
        return [_Instance(one) for one in services.ServiceList(matching).ready]


def _extend_limits(items: int, size_bytes: int) -> None:
    extra = PER_BYTE * size_bytes
    sandbox.METER.get().extend(STEPS_PER_ITEM * items + extra, CHARACTERS_PER_ITEM * items + extra)


def _bind(function: Callable[..., object], usage: str) -> sandbox.Function:
    def call(*args: object, **kwargs: object) -> object:
        try:
            return function(*args, **kwargs)
        except TypeError:
            raise template_values.HintedError("a function has the wrong arguments", f"write {usage}") from None

    return sandbox.Function(call, counts_steps=True)


def _as_text(name: object) -> str:
    if not isinstance(failed_conversions.reject(name), str | int | jinja2.Undefined | _Place):
        raise TypeError
    return str(name).encode().decode()  # an undefined value and a surrogate raise their errors here


def _decode(data: bytes, key: str) -> str:
    try:
        return data.decode()
    except UnicodeDecodeError:
        raise template_values.HintedError(
            f"the key {key} is not UTF-8 text",
            "to keep a binary file up to date, use `tiercast kv watch --initial`",
        ) from None
