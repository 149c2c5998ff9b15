"""Selects the documents of Spring's configuration files that apply to some profiles. The module is pure."""

import re
from collections.abc import Iterator, Sequence
from collections.abc import Set as AbstractSet
from typing import Final, NamedTuple

from tiercast import errors
from tiercast.api import findings
from tiercast.common import limits, wording
from tiercast_cli.console.output import findings as findings_output
from tiercast_cli.keys.settings import settings_keys

_PROFILE: Final = re.compile(r"spring\.(config\.activate\.on[-_]?profile|profiles)(\[[0-9]+\])?", re.IGNORECASE)
_PLATFORM: Final = re.compile(r"spring\.config\.activate\.on[-_]?cloud[-_]?platform", re.IGNORECASE)
_IMPLIED: Final = re.compile(r"spring\.profiles\.(?:include|group\.(.+?))(?:\[[0-9]+\])?")
_NAME: Final = re.compile(r"[^\s!&|(),]+")
_TOKEN: Final = re.compile(rf"{_NAME.pattern}|\S")
_DEFAULT: Final = "default"


class Selection(NamedTuple):
    documents: list[settings_keys.Node]
    """In the order in which they override each other, and without their conditions."""
    notes: list[str]


def select(files: Sequence[Sequence[settings_keys.Node]], profiles: Sequence[str]) -> Selection:
    """The only document of a file always applies. Raises `UsageError` for a profile that no document mentions, and
    `InvalidError` for an invalid condition.
    """
    entries = [list(_spring_entries(one)) for documents in files for one in documents]
    known, implied = set[str](), dict[str | None, list[str]]()
    for own in entries:
        mentioned = {one for name, node in own if _PROFILE.fullmatch(name) for one in _names(node)}
        known |= mentioned
        for name, node in () if mentioned else own:
            if match := _IMPLIED.fullmatch(name):
                implied.setdefault(match[1], []).extend(_names(node))
    known.update(filter(None, implied))
    if unknown := [one for one in profiles if one not in {*known, _DEFAULT}]:
        raise errors.UsageError(
            f"no document of the files is for the profile {unknown[0]!r}",
            hint=f"choose from {wording.listing(sorted(known), 20)}"
            if known
            else "omit --profile, and give a file such as application-production.yml as a further FILE",
        )
    result, skipped = Selection([], []), list[str]()
    active = _activate(profiles, implied)
    for documents in files:
        for document in documents:
            found = list(_spring_entries(document)) if len(documents) > 1 else []
            conditions = [node for name, node in found if _PROFILE.fullmatch(name) and _texts(node)]
            if any(_PLATFORM.fullmatch(name) for name, _ in found):
                result.notes.append(f"skipped the document at {document.position}, which is for a cloud platform")
            elif conditions and not any([_holds(one, active) for one in conditions]):  # noqa: C419 checks each one
                skipped += (text for one in conditions for text in _texts(one))
            else:
                result.documents.append(_without(document, conditions))
    if skipped:
        listed = wording.listing(dict.fromkeys(skipped), 20)
        result.notes.append(f"skipped the documents for other profiles: {listed}; --profile NAME selects a profile")
    return result


def _activate(profiles: Sequence[str], implied: dict[str | None, list[str]]) -> set[str]:
    """Return the profiles with the members of their groups. In `implied`, None has those that are always included."""
    active, pending = set[str](), [*profiles, *implied.get(None, ())] or [_DEFAULT]
    while pending:
        active.add(profile := pending.pop())
        pending += implied.pop(profile, ())
    return active


def is_spring(document: settings_keys.Node) -> bool:
    return any(_spring_entries(document))


def _spring_entries(node: settings_keys.Node, above: str = "") -> Iterator[tuple[str, settings_keys.Node]]:
    """Yield the values below `spring` with their dotted names, in whichever way the file nests them."""
    for own, below in node.value.items():
        if f"{above}{own}.".startswith("spring."):
            name = above + own
            yield from _spring_entries(below, f"{name}.") if isinstance(below.value, dict) else [(name, below)]


def _without(node: settings_keys.Node, conditions: Sequence[settings_keys.Node]) -> settings_keys.Node:
    """Remove the conditions, and the mappings that had nothing else."""
    kept = {}
    for name, below in node.value.items():
        if conditions and below.value and isinstance(below.value, dict):
            if (rest := _without(below, conditions)).value:
                kept[name] = rest
        elif not any(below is one for one in conditions):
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
