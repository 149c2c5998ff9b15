"""Selects the documents of Spring's configuration files that apply to some profiles. The module is pure."""

import pathlib
import re
from collections.abc import Iterator, Sequence
from collections.abc import Set as AbstractSet
from typing import Final, NamedTuple

import msgspec

from tiercast import errors
from tiercast.api import findings
from tiercast.common import limits, wording
from tiercast_cli.console.output import findings as findings_output
from tiercast_cli.keys.settings import settings_keys

_PROFILE: Final = re.compile(r"spring\.(config\.activate\.on[-_]?profile|profiles)(\[[0-9]+\])?", re.IGNORECASE)
_PLATFORM: Final = re.compile(r"spring\.config\.activate\.on[-_]?cloud[-_]?platform", re.IGNORECASE)
_IMPLIED: Final = re.compile(r"spring\.profiles\.(?:include|group\.(.+?))(?:\[[0-9]+\])?")
_CHOICE: Final = re.compile(r"spring\.profiles\.(active|default)(?:\[[0-9]+\])?")
_PLACEHOLDER: Final = re.compile(r"\$\{|@.*@")
"""What Spring or the build replaces."""
_PROFILE_FILE: Final = re.compile(r"application-(.+)\.\w+")
_NAME: Final = re.compile(r"[^\s!&|(),]+")
_TOKEN: Final = re.compile(rf"{_NAME.pattern}|\S")
_DEFAULT: Final = "default"


class Selection(NamedTuple):
    documents: list[settings_keys.Node]
    """In the order in which they override each other, and without their conditions."""
    notes: list[str]


class _Declarations(NamedTuple):
    """What the documents say about profiles."""

    conditional: set[str]
    """The profiles that a condition mentions."""
    implied: dict[str | None, list[str]]
    """The members of each group. None has the profiles that are always included."""
    choices: dict[str, list[settings_keys.Node]]
    """The values of `active` and of `default` in the last document that has any."""


def select(files: Sequence[Sequence[settings_keys.Node]], profiles: Sequence[str]) -> Selection:
    """`profiles` replaces `spring.profiles.active`. The only document of a file always applies. Raises `UsageError`
    for a profile that no document mentions, and `InvalidError` for an invalid condition.
    """
    declared = _read_declarations([one for documents in files for one in documents])
    named = {match[1] for one in files if (match := _PROFILE_FILE.fullmatch(pathlib.PurePath(one[0].file).name))}
    known = {*declared.conditional, *filter(None, declared.implied), *named}
    if unknown := [one for one in profiles if one not in {*known, _DEFAULT}]:
        raise errors.UsageError(
            f"no document of the files is for the profile {unknown[0]!r}",
            hint=f"choose from {wording.listing(sorted(known), 20)}"
            if known
            else "omit --profile, and give a file such as application-production.yml as a further FILE",
        )
    is_decisive = bool(declared.conditional) and any(len(one) > 1 for one in files)
    chosen = list(profiles) or _read_choice(declared.choices.get("active", ()), is_decisive=is_decisive)
    active = _activate([*chosen, *declared.implied.get(None, ())], declared.implied)
    if not active:
        defaults = _read_choice(declared.choices.get("default", ()), is_decisive=is_decisive)
        active = _activate(defaults or [_DEFAULT], declared.implied)
    result, skipped = Selection([], list(_compare_with_files(chosen, active, known, named))), list[str]()
    for documents in files:
        for document in documents:
            found = list(_spring_entries(document)) if len(documents) > 1 else []
            conditions = [node for name, node in found if _PROFILE.fullmatch(name) and _texts(node)]
            if any(_PLATFORM.fullmatch(name) for name, _ in found):
                result.notes.append(f"skipped the document at {document.position}, which is for a cloud platform")
            elif conditions and not any([_holds(one, active) for one in conditions]):  # noqa: C419 checks each one
                skipped += (text for one in conditions for text in _texts(one))
            else:
                result.documents.append(_without(document, set(map(id, conditions))))
    if profiles and (stated := declared.choices.get("active")):
        result.documents.append(_state_profiles(result.documents, stated[0], profiles))
    if skipped:
        listed = wording.listing(dict.fromkeys(skipped), 20)
        result.notes.append(f"skipped the documents for other profiles: {listed}; --profile NAME selects a profile")
    return result


def _read_declarations(documents: Sequence[settings_keys.Node]) -> _Declarations:
    declared = _Declarations(set(), {}, {})
    for document in documents:
        entries, choices = list(_spring_entries(document)), dict[str, list[settings_keys.Node]]()
        mentioned = {one for name, node in entries if _PROFILE.fullmatch(name) for one in _names(node)}
        declared.conditional.update(mentioned)
        for name, node in () if mentioned else entries:
            if match := _IMPLIED.fullmatch(name):
                declared.implied.setdefault(match[1], []).extend(_names(node))
            elif match := _CHOICE.fullmatch(name):
                choices.setdefault(match[1], []).append(node)
        declared.choices.update(choices)
    return declared


def _read_choice(nodes: Sequence[settings_keys.Node], *, is_decisive: bool) -> list[str]:
    """Return the profiles that a file chooses. Raises `UsageError` if they are unknown but decide what applies."""
    texts = [text for node in nodes if node.value is not None for text in _texts(node)]
    if not any(map(_PLACEHOLDER.search, texts)):
        return texts
    if is_decisive:
        raise errors.UsageError(
            f"the profile at {nodes[0].position} is a placeholder, so it is unknown which documents apply",
            hint="select the profile with --profile NAME, or with --profile default for none",
        )
    return []


def _compare_with_files(
    chosen: Sequence[str], active: AbstractSet[str], known: AbstractSet[str], named: AbstractSet[str]
) -> Iterator[str]:
    """Yield the notes on profiles for which Spring would read other files. `named` has those of the files' names."""
    if chosen and (inactive := sorted(named - active)):
        yield (
            f"the file for the profile {inactive[0]} applies, but the active profile is {wording.listing(chosen)}; "
            f"to change that, add --profile {inactive[0]}"
        )
    elif missing := [one for one in chosen if one not in {*known, _DEFAULT}]:
        yield (
            f"no document is for the active profile {missing[0]}; if that profile has a file of its own, give it as a "
            "further FILE"
        )


def _state_profiles(
    documents: Sequence[settings_keys.Node], stated: settings_keys.Node, profiles: Sequence[str]
) -> settings_keys.Node:
    """Return a document that tells the program its profiles, in the place where the files have named others."""

    def enclose(node: settings_keys.Node) -> settings_keys.Node | None:
        if node is stated:
            return node._replace(value=",".join(profiles), mark=msgspec.structs.replace(node.mark, written="", tag=""))
        for name, below in node.value.items() if isinstance(node.value, dict) else ():
            if inner := enclose(below):
                return node._replace(value={name.removesuffix("[0]"): inner}).with_tag("")
        return None

    return next(filter(None, map(enclose, documents)), documents[0]._replace(value={}))


def _activate(profiles: Sequence[str], implied: dict[str | None, list[str]]) -> set[str]:
    """Return the profiles with the members of their groups."""
    active, pending = set[str](), list(profiles)
    while pending:
        if (profile := pending.pop()) not in active:
            active.add(profile)
            pending += implied.get(profile, ())
    return active


def is_spring(document: settings_keys.Node) -> bool:
    return pathlib.PurePath(document.file).name.startswith("application") or any(_spring_entries(document))


def _spring_entries(node: settings_keys.Node, above: str = "") -> Iterator[tuple[str, settings_keys.Node]]:
    """Yield the values below `spring` with their dotted names, in whichever way the file nests them."""
    for own, below in node.value.items():
        if f"{above}{own}.".startswith("spring."):
            name = above + own
            yield from _spring_entries(below, f"{name}.") if isinstance(below.value, dict) else [(name, below)]


def _without(node: settings_keys.Node, conditions: AbstractSet[int]) -> settings_keys.Node:
    """Remove the conditions, which are given by their `id`, and the mappings that had nothing else."""
    if not conditions:
        return node
    kept = {}
    for name, below in node.value.items():
        if below.value and isinstance(below.value, dict):
            if (rest := _without(below, conditions)).value:
                kept[name] = rest
        elif id(below) not in conditions:
            kept[name] = below
    return node._replace(value=kept)


def _texts(node: settings_keys.Node) -> list[str]:
    items = node.value if isinstance(node.value, list) else [node]
    return [part.strip() for one in items for part in one.text.split(",") if part.strip()]


def _names(node: settings_keys.Node) -> list[str]:
    return _NAME.findall(" ".join(_texts(node)))


def _holds(condition: settings_keys.Node, active: AbstractSet[str]) -> bool:
    try:
        results = [_evaluate([")", *reversed(_TOKEN.findall(text))], active, 0) for text in _texts(condition)]
    except IndexError, ValueError:
        place, hint = condition.position, "combine names with !, & and |, and use parentheses to mix & with |"
        found = findings.Finding("S00", "error", (), "invalid profiles", hint, place.file, place.line, place.column)
        raise findings_output.InvalidError([found], {}) from None
    return any(results)


def _evaluate(tokens: list[str], active: AbstractSet[str], depth: int) -> bool:
    """Consume a reversed expression up to its closing parenthesis. Raises `IndexError` or `ValueError`."""
    values, operators = list[bool](), set[str]()
    while ")" not in operators:
        is_negated = False
        while (word := tokens.pop()) == "!":
            is_negated = not is_negated
        if word in {"&", "|", ")"} or depth > limits.NESTING:
            raise ValueError
        values.append(is_negated != (_evaluate(tokens, active, depth + 1) if word == "(" else word in active))
        operators.add(tokens.pop())
    if not (operators <= {"&", ")"} or operators <= {"|", ")"}) or (tokens and not depth):
        raise ValueError
    return all(values) if "&" in operators else any(values)
