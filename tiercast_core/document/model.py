"""The flat configuration document: one frozen struct for each section and item, its canonical bytes and their
digest.

This module checks only the shape. `document.reading` reads YAML and JSON, and `document.validation` checks the
meaning. Decoding the canonical bytes returns an equal document, and the bytes do not depend on the order of keys.

Neither a document nor any map in it may be changed after its creation. Documents share their equal parts, and keep
the values that are derived from them.
"""

import datetime as dt
import functools
import hashlib
import itertools
import operator
import typing
from collections.abc import Callable, Mapping
from typing import Annotated, Any, Literal

import msgspec

from tiercast.common import limits, units
from tiercast_core import names

SCHEMA = "tiercast/1"
SOURCE_SCHEMA = "tiercast/2"
"""The schema of source documents, which `document.compiler` compiles to flat documents."""
REFRESH_LABEL = "tiercast.refresh"
"""The label of a server that names a request (`release_labels.WorkerRefreshRequest.id`), and then the roles whose
outdated worker processes that request replaces.
"""
NO_NEW_PRIVILEGES_VARIABLE = "TIERCAST_NO_NEW_PRIVILEGES"
"""The entry in a program's `environment` by which the compiler forces `sandbox.no_new_privileges`. """
CORE_TYPES = ("mic", "ic", "dc", "ws")


SiteType = Literal["master", "communication", "master_communication"]
Stage = (
    Annotated[int, msgspec.Meta(ge=1)]
    | Annotated[
        str,
        msgspec.Meta(
            pattern=r"^([1-9][0-9]{0,6}|([1-9][0-9]?|100)%|(site|server):[^ ,]+|rest|label:[^ ,=]+=[^,]*)$",
            examples=["3", "10%", "site:north", "server:n7", "label:ring=pilot", "rest"],
        ),
    ]
)


def describe(text: str) -> msgspec.Meta:
    """Return an annotation that gives a field its description in the JSON Schema and in the reference manual."""
    return msgspec.Meta(description=text)


class Struct(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """The base class of every part of the document. An unknown key is an error, and a default value is not
    encoded.
    """


class General(Struct, frozen=True):
    """Settings that identify the system."""

    master_domain: Annotated[
        str,
        describe(
            "The domain whose administrators configure the system. The domain must be listed in `domains`, and its "
            "name can never change."
        ),
    ]


class Aliases(Struct, frozen=True):
    """Named values for use in role parameters. In `tiercast/2`, prefer `variables`."""

    paths: Annotated[
        Mapping[str, str],
        describe(
            "Maps each alias name to its value. In `params`, `alias://paths/data` is replaced with the value of `data`."
        ),
    ] = {}


class Domain(Struct, frozen=True):
    """An administrative domain. Every user, token and entity belongs to one domain."""

    fqdn: Annotated[str, describe("The fully qualified domain name, such as `branch.acme.example`.")]
    description: Annotated[
        str, describe("A description for people who read the document. Tiercast does not interpret it.")
    ] = ""


class Template(Struct, frozen=True):
    """Settings that several roles share. A template cannot have `order` or `id`, and its `like` needs `tiercast/2`."""

    type: Annotated[names.RoleTypeName, describe("The role type.")]
    interface: Annotated[
        str | None, describe("The default value of this field for the roles that use the template.")
    ] = None
    group: Annotated[str | None, describe("The default value of this field for the roles that use the template.")] = (
        None
    )
    enabled: Annotated[
        bool | None, describe("The default value of this field for the roles that use the template.")
    ] = None
    separate: Annotated[
        bool | None, describe("The default value of this field for the roles that use the template.")
    ] = None
    node: Annotated[str | None, describe("The default value of this field for the roles that use the template.")] = None
    params: Annotated[
        Mapping[str, Any],
        describe(
            "Default parameters. They are merged with a role's own parameters, and the role's values take precedence."
        ),
    ] = {}


class Site(Struct, frozen=True):
    """A group of servers that keeps working without a connection to other sites."""

    type: Annotated[
        SiteType,
        describe(
            "`communication` is an ordinary site. `master_communication` is the master site, which runs the "
            "coordinator as well as ordinary roles. `master` is a master site that only coordinates."
        ),
    ]
    domains: Annotated[tuple[str, ...], describe("The domains that the site serves, including their subdomains.")] = ()
    description: Annotated[
        str, describe("A description for people who read the document. Tiercast does not interpret it.")
    ] = ""
    labels: Annotated[
        Mapping[str, str],
        describe("Free-form labels, which the `--label` option and `run_on` use to select servers."),
    ] = {}
    former: Annotated[
        tuple[names.SiteName, ...],
        describe("The site's previous names. Tiercast sets this field during a migration that renames the site."),
    ] = ()
    timezone: Annotated[
        str, describe("The IANA time zone of the site, such as `Europe/Berlin`. The default is UTC.")
    ] = ""
    bandwidth: Annotated[
        str,
        describe(
            "The maximum bandwidth for all transfers to and from the site together, in each direction, such as "
            "`256kbit` or `2Mbit`. The default is no limit."
        ),
    ] = ""
    cluster_address: Annotated[
        str,
        describe(
            "For the master site: a further DNS name or IP address that leads to any of its servers, such as that of a "
            "load balancer. Their certificates are valid for it, and clients learn it."
        ),
    ] = ""


AUTO = "auto"
"""The address of an interface that gets its address from DHCP."""


class Server(Struct, frozen=True):
    """A machine that runs a server agent. A machine with several addresses can act as several servers, each with
    its own agent.
    """

    interfaces: Annotated[
        Mapping[str, str],
        describe(
            "The server's IP addresses or DNS names, each under an interface name of your choice, such as `lan`. A "
            "server of a private site can have the address `auto` if no other server connects to it, and so can the "
            "only server of a system."
        ),
    ]
    control: Annotated[
        str | None,
        describe(
            "The interface on which the server agent listens. It is required if the server has several interfaces."
        ),
    ] = None
    labels: Annotated[
        Mapping[str, str],
        describe("Free-form labels, which the `--label` option and `run_on` use to select servers."),
    ] = {}
    paths: Annotated[
        Mapping[str, str], describe("Aliases for this server. They take precedence over `aliases.paths`.")
    ] = {}
    former: Annotated[
        Mapping[str, tuple[str, ...]],
        describe(
            "The server's previous addresses, by interface. Tiercast sets this field during a migration that changes "
            "an address of the server."
        ),
    ] = {}


class Role(Struct, frozen=True):
    """A program with its parameters. The `structure` section places the role on a server."""

    type: Annotated[
        names.RoleTypeName | None, describe("The role type. It is required unless the role has `like`.")
    ] = None
    like: Annotated[str | None, describe("The role template that supplies every field that the role does not set.")] = (
        None
    )
    interface: Annotated[
        str | None,
        describe("The server interface on which the role listens. The default is the server's `control` interface."),
    ] = None
    order: Annotated[
        int | None,
        describe("The role's priority among the roles of its type on a site. The lowest number comes first."),
    ] = None
    group: Annotated[
        str | None,
        describe(
            "The name of a group of roles, such as a standby group. Roles of one type on one site must have different "
            "`order` values, unless they are in different groups."
        ),
    ] = None
    id: Annotated[
        int | None,
        describe(
            "A unique number from 1 to 9,999,999, for programs that need a numeric ID. The number "
            "cannot be changed later."
        ),
    ] = None
    enabled: Annotated[bool | None, describe("If `false`, the role is neither validated nor started.")] = None
    separate: Annotated[bool | None, describe("If `true`, the role runs in a worker process of its own.")] = None
    node: Annotated[
        str | None, describe("Roles on the same server with the same `node` name share a worker process.")
    ] = None
    params: Annotated[
        Mapping[str, Any],
        describe(
            "The parameters that the role type defines. They are merged with the template's parameters, and the "
            "role's values take precedence."
        ),
    ] = {}


class Requirements(Struct, frozen=True):
    """Conditions that validation enforces in addition to the built-in rules."""

    every_communication_site: Annotated[
        tuple[names.RoleTypeName, ...],
        describe("Every communication site must have an enabled role of each of these types."),
    ] = ()


class Override(Struct, frozen=True):
    """Permission to break one change rule for a limited time."""

    reason: Annotated[
        str,
        describe("The reason for overriding the change rule. The reason appears in the plan and in the history."),
    ]
    author: Annotated[str, describe("The person who is responsible for the override.")]
    expires: Annotated[dt.date, describe("The last day on which the override applies, at most 30 days from today.")]


class Transition(Struct, frozen=True):
    """Marks a document as an intermediate step of a migration. This section is reserved for the migration planner,
    so do not write it yourself.
    """

    plan: Annotated[str, describe("The ID of the migration plan that created this document.")]
    relaxes: Annotated[tuple[str, ...], describe("The rules that do not apply to the intermediate document.")] = ()


class Rollout(Struct, frozen=True):
    """The default rollout settings. The options of `tiercast apply` override them."""

    stages: Annotated[
        tuple[Stage, ...],
        describe(
            "The stages, in order. Each is a number of servers (`3`), a percentage (`10%`), `site:NAME`, "
            "`server:NAME`, `label:KEY=VALUE` or `rest`."
        ),
    ] = ()
    stage_time: Annotated[
        str,
        msgspec.Meta(pattern=units.DURATION_PATTERN, examples=["30s", "2m"]),
        describe("How long a stage must stay healthy before the next one starts, such as `2m`."),
    ] = "30s"
    keep: Annotated[
        int,
        msgspec.Meta(ge=0),
        describe("How many replicas of each template keep running while the others restart."),
    ] = 1
    by: Annotated[
        Literal["server", "site"],
        describe("Whether the stages of a rollout consist of individual servers or of whole sites."),
    ] = "server"
    keep_per: Annotated[
        Literal["system", "site"] | None,
        describe(
            "Whether `keep` counts the replicas of each site or of the whole system. With `by: site`, the default is "
            "`site`. Otherwise, by default, `keep` replicas stay up in the whole system, and at least one replica "
            "stays up at each site."
        ),
    ] = None
    window: Annotated[
        str,
        describe(
            "The maintenance window in each site's time zone, such as `22:00-05:00` or `Mon-Thu 22:00-05:00`. "
            "Separate several periods with commas."
        ),
    ] = ""
    auto_revert: Annotated[
        bool,
        describe(
            "Whether a change is reverted automatically if a server fails. A change with the default stages is "
            "reverted unless you write `false`."
        ),
    ] = False
    replace: Annotated[
        bool,
        describe("Whether a new release replaces the rollout of an earlier one, instead of being rejected."),
    ] = False


KeyPrefix = Annotated[
    str,
    msgspec.Meta(
        max_length=200,
        pattern=r"^(?:/kv/(?=.)|(?!/))(?:[^{}\n]|\{site\}/)+$(?!\n)",
        examples=["flags/", "sites/{site}/", "/kv//skydns/"],
    ),
]


ServerPrefix = Annotated[
    str,
    msgspec.Meta(
        max_length=200,
        pattern=r"^(?:/kv/|(?!/))(?=(?:.*/)?\{server\}/)(?:(?:[^{}/\n]*|\{site\}|\{server\})/)+$(?!\n)",
        examples=["sales/{site}/{server}/", "status/{server}/"],
    ),
]


HistoryPrefix = Annotated[
    str, msgspec.Meta(max_length=200, pattern=r"^(?:/kv/|(?=[^/]))[^{}\n]*$(?!\n)", examples=["flags/", "/kv/"])
]


class Keys(Struct, frozen=True):
    """Selects the keys of the key-value store that are copied to the servers, those that servers write, and those that
    have a history or a schema. This section requires `schema: tiercast/2`.
    """

    publish: Annotated[
        tuple[KeyPrefix, ...],
        msgspec.Meta(max_length=limits.PUBLISHED_PREFIXES),
        describe("The key prefixes to publish. In a prefix, `{site}/` stands for the name of the receiving site."),
    ] = ()
    report: Annotated[
        tuple[ServerPrefix, ...],
        msgspec.Meta(max_length=limits.UPWARD_PREFIXES),
        describe(
            "The prefixes under which each server reports its latest values. A prefix must contain `{server}/`, and "
            "may contain `{site}/`."
        ),
    ] = ()
    outbox: Annotated[
        tuple[ServerPrefix, ...],
        msgspec.Meta(max_length=limits.UPWARD_PREFIXES),
        describe("The prefixes under which each server delivers entries in order, written like those of `report`."),
    ] = ()
    history: Annotated[
        tuple[HistoryPrefix, ...],
        msgspec.Meta(max_length=limits.KV_HISTORY_PREFIXES),
        describe(
            f"The prefixes of the keys whose last {limits.KV_HISTORY_ENTRIES} changes are kept, with the account and "
            "the time. `/kv/` stands for all keys."
        ),
    ] = ()
    schemas: Annotated[
        Mapping[str, Mapping[str, Any]],
        msgspec.Meta(max_length=limits.KV_SCHEMAS),
        describe("The JSON Schema that every write under a prefix must satisfy, by prefix."),
    ] = {}


class Application(Struct, frozen=True):
    """Role templates whose roles are released together, and independently of all other roles. This section requires
    `schema: tiercast/2`.
    """

    templates: Annotated[tuple[str, ...], describe("The role templates of the application.")] = ()
    rollout: Annotated[
        Rollout | None,
        describe("The application's rollout settings. A setting that is missing comes from the document's `rollout`."),
    ] = None
    window: Annotated[
        str, describe("The application's maintenance window. The default is the window of each site.")
    ] = ""


class Document(Struct, frozen=True, dict=True):
    """The whole system: domains, sites, servers and roles, and where each role runs."""

    schema: Annotated[str, describe("The version of the document format: `tiercast/1` or `tiercast/2`.")]
    general: Annotated[General, describe("Settings that identify the system.")]
    aliases: Annotated[Aliases, describe("Named values for use in role parameters.")] = Aliases()
    domains: Annotated[Mapping[str, Domain], describe("The administrative domains, by name.")] = {}
    templates: Annotated[Mapping[str, Template], describe("The role templates, by name.")] = {}
    sites: Annotated[Mapping[names.SiteName, Site], describe("The sites, by name.")] = {}
    servers: Annotated[Mapping[names.ServerName, Server], describe("The servers, by name.")] = {}
    roles: Annotated[Mapping[names.RoleName, Role], describe("The roles, by name.")] = {}
    structure: Annotated[
        Mapping[names.SiteName, Mapping[names.ServerName, tuple[names.RoleName, ...]]],
        describe("The placement of roles: each site lists its servers, and each server lists its roles."),
    ] = {}
    requirements: Annotated[Requirements, describe("Additional conditions for a valid document.")] = Requirements()
    overrides: Annotated[
        Mapping[str, Override],
        describe("Temporary exceptions to the change rules, keyed by rule ID, such as `D4`."),
    ] = {}
    transition: Annotated[
        Transition | None,
        describe("Reserved for the migration planner. Do not write this section yourself."),
    ] = None
    rollout: Annotated[
        Rollout | None,
        describe("The default rollout settings. Without them, a change has no stages, and replicas restart in turn."),
    ] = None
    keys: Annotated[
        Keys | None, describe("The keys that are copied to every server, that servers write, and that have a history.")
    ] = None
    applications: Annotated[
        Mapping[str, Application], describe("The applications, which are released independently, by name.")
    ] = {}


_EMPTY = msgspec.Raw(b"{}")


class _Outline(Document, frozen=True):
    """A partly decoded document, whose large sections are still raw JSON."""

    templates: msgspec.Raw = _EMPTY  # type: ignore[assignment]  # each entry is read on its own
    servers: msgspec.Raw = _EMPTY  # type: ignore[assignment]  # as above
    roles: msgspec.Raw = _EMPTY  # type: ignore[assignment]  # as above
    structure: msgspec.Raw = _EMPTY  # type: ignore[assignment]  # as above


_DECODER = msgspec.json.Decoder(Document)
_OUTLINE = msgspec.json.Decoder(_Outline)
_SECTION = msgspec.json.Decoder(dict[str, msgspec.Raw])
_ENTRY_DECODERS: Mapping[str, msgspec.json.Decoder[Any]] = {
    "templates": msgspec.json.Decoder(Template),
    "servers": msgspec.json.Decoder(Server),
    "roles": msgspec.json.Decoder(Role),
    "structure": msgspec.json.Decoder(Mapping[names.ServerName, tuple[names.RoleName, ...]]),
}
_ENCODER = msgspec.json.Encoder(order="sorted")
_WITHOUT_MAPS = frozenset((str, int, float, bool, type(None)))
_LISTS = frozenset((list, tuple))
_WELL_SORTED = 64
"""The largest map that msgspec is left to sort; larger maps are sorted beforehand. msgspec's sort takes quadratic
time and one stack frame per name if a map has a few entries followed by many sorted ones.
"""


def decode(body: bytes) -> Document:
    """Decode a document from its canonical JSON encoding. Raises `msgspec.DecodeError`, or its subclass
    `ValidationError`, if the bytes are not a valid document.
    """
    try:
        return _DECODER.decode(body)
    except RecursionError as error:
        raise msgspec.DecodeError(str(error)) from error


def cached_on_argument[Immutable: msgspec.Struct, Derived](
    compute: Callable[[Immutable], Derived],
) -> Callable[[Immutable], Derived]:
    """Decorate a function of a document or of a difference, so that the argument keeps the result. The result must not
    refer to the argument, or both would stay in memory until the next garbage collection.
    """

    @functools.wraps(compute)
    def kept(document: Immutable) -> Derived:
        results: dict[str, Derived] = vars(document)
        if key not in results:
            results[key] = compute(document)
        return results[key]

    key = f"{compute.__module__}.{compute.__qualname__}"
    return kept


def decode_by_parts(body: bytes, earlier: Document | None = None) -> Document:
    """Decode a document from its canonical JSON encoding, one server or role at a time. The result equals that of
    `decode`, but other threads can run while a large document is decoded.

    Entries with the same encoding become one object. If this function has also decoded `earlier`, the result shares
    its unchanged entries with that document, so that comparing the two takes little time.
    """
    return _decode_by_parts(body, earlier)[0]


def _decode_by_parts(body: bytes, earlier: Document | None) -> tuple[Document, Mapping[str, msgspec.Raw]]:
    """Return the document, and the encodings of its large sections, which refer to `body`."""
    known, same = _cached_section(earlier, "entries"), _cached_section(earlier, "sections")
    try:
        sections = msgspec.structs.asdict(_OUTLINE.decode(body))
        encodings = {section: sections[section] for section in _ENTRY_DECODERS}
        entries: dict[str, dict[bytes, object]] = {section: {} for section in _ENTRY_DECODERS}
        for section, decoder in _ENTRY_DECODERS.items():
            if encodings[section] == same.get(section):
                sections[section], entries[section] = getattr(earlier, section), known[section]
            else:
                parts = _SECTION.decode(encodings[section])
                sections[section] = _decode_section(parts, decoder, known.get(section, {}), entries[section])
    except msgspec.DecodeError, RecursionError:
        return decode(body), {}  # to get an error with the position in the whole document
    document = Document(**sections)
    vars(document)["entries"] = entries
    return document, encodings


def _cached_section(document: Document | None, name: str) -> Mapping[str, Any]:
    result: Mapping[str, Any] = {} if document is None else vars(document).get(name, {})
    return result


def replaced_names[Name](old: Mapping[Name, object], new: Mapping[Name, object]) -> set[Name]:
    """Return the names of the entries that are added or removed, or that are not the same object in both maps."""
    if old is new:
        return set()
    if list(old) == list(new):
        return set(itertools.compress(new, map(operator.is_not, old.values(), new.values(), strict=False)))
    return {name for name, entry in new.items() if old.get(name) is not entry} | (old.keys() - new.keys())


def changed_names[Name](old: Mapping[Name, object], new: Mapping[Name, object]) -> set[Name]:
    """Return the names of the entries that are added, removed or changed."""
    return {name for name in replaced_names(old, new) if old.get(name) != new.get(name)}


def _decode_section(
    section: Mapping[str, msgspec.Raw],
    decoder: msgspec.json.Decoder[Any],
    earlier: Mapping[bytes, object],
    entries: dict[bytes, object],
) -> dict[str, object]:
    """Decode the entries of one section, and add each to `entries` under its encoding."""
    result = {}
    for name, raw in section.items():
        encoding = bytes(raw)
        entry = entries.get(encoding)
        if entry is None:
            entry = entries[encoding] = earlier[encoding] if encoding in earlier else decoder.decode(encoding)
        result[name] = entry
    return result


def from_canonical(body: bytes, earlier: Document | None = None) -> Document:
    """Decode the result of `canonical` as `decode_by_parts` does. The document is never encoded again, and a later
    document can share its unchanged sections.
    """
    document, sections = _decode_by_parts(body, earlier)
    vars(document).update(canonical=body, sections=sections)
    return document


def normalise(document: Document, earlier: Document | None = None) -> Document:
    """Return the document as a server would decode it, with sorted keys. It shares its unchanged entries with
    `earlier`.
    """
    if "canonical" in vars(document):
        return document
    return from_canonical(_canonical(document, earlier), earlier)


def canonical(document: Document) -> bytes:
    """Encode a document as compact JSON with sorted keys and without default values."""
    body: bytes | None = vars(document).get("canonical")
    return _canonical(document, None) if body is None else body


def _canonical(document: Document, earlier: Document | None) -> bytes:
    known, encodings = _cached_section(earlier, "entries"), _cached_section(earlier, "sections")
    large = {
        name: encodings[name]
        if section and name in encodings and section is getattr(earlier, name)
        else _encode_section(section, known.get(name, {}))
        for name in _ENTRY_DECODERS
        for section in [getattr(document, name)]
    }
    rest = _sort_large_maps(msgspec.structs.replace(document, **{section: {} for section in large}))
    return _ENCODER.encode(msgspec.structs.replace(rest, **large))


def _encode_section(section: Mapping[str, object], known: Mapping[bytes, object]) -> dict[str, msgspec.Raw]:
    """Encode the entries of one section in the order of their names. An object is encoded only once, and not at all if
    `known` has its encoding.
    """
    encodings = {id(entry): msgspec.Raw(encoding) for encoding, entry in known.items()}
    result = {}
    for name in sorted(section):
        entry = section[name]
        encoding = encodings.get(id(entry))
        if encoding is None:
            encoding = encodings[id(entry)] = msgspec.Raw(_ENCODER.encode(_sort_large_maps(entry)))
        result[name] = encoding
    return result


def _sort_large_maps(value: Any) -> Any:  # noqa: ANN401 a part of a document, of any kind
    """Return the value with its large maps sorted, or the value itself if it has no large map."""
    if type(value) in _WITHOUT_MAPS or not _has_large_map(value):
        return value
    if isinstance(value, dict):
        return {name: _sort_large_maps(value[name]) for name in sorted(value)}
    if isinstance(value, list | tuple):
        return [_sort_large_maps(item) for item in value]
    kind: Any = type(value)
    parts = {field: _sort_large_maps(getattr(value, field)) for field in _fields_with_maps(kind)}
    return msgspec.structs.replace(value, **parts)


def _has_large_map(value: Any) -> bool:  # noqa: ANN401 as above
    """Return whether the value is or contains a map that is too large for msgspec to sort efficiently (see
    `_WELL_SORTED`).
    """
    kind: Any = type(value)
    parts = value
    if kind is dict:
        if len(value) > _WELL_SORTED:
            return True
        parts = value.values()
    elif kind not in _LISTS:
        parts = [getattr(value, field) for field in _fields_with_maps(kind)]
    for part in parts:  # noqa: SIM110 `any` with a generator takes twice as long, and there are a million parts
        if part and type(part) not in _WITHOUT_MAPS and _has_large_map(part):
            return True
    return False


@functools.cache
def _fields_with_maps(kind: type) -> tuple[str, ...]:
    """Return the fields of the struct type `kind` whose values may be or contain maps."""
    if not issubclass(kind, msgspec.Struct):
        return ()
    return tuple(field.name for field in msgspec.structs.fields(kind) if _may_hold_maps(field.type))


def _may_hold_maps(kind: Any) -> bool:  # noqa: ANN401 any annotation of a field
    if kind is Any or typing.get_origin(kind) is Mapping:
        return True
    return any(map(_may_hold_maps, typing.get_args(kind))) or (isinstance(kind, type) and bool(_fields_with_maps(kind)))


def digest(body: bytes) -> names.Digest:
    """Return the SHA-256 digest of an encoded document. The bytes are hashed as they are, without being normalised
    first.
    """
    return names.Digest(hashlib.sha256(body).hexdigest())
