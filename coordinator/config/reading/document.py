"""From texts to a document: limits, encoding, syntax, shape and, given a catalogue, the static rules.

Plain functions of bytes, so that a coordinator can run them in a child process: a large text takes seconds. Law:
either a document, or at least one finding that is an error; never an exception, whatever the bytes.
"""

import contextlib
import gc
import re
from collections.abc import Callable, Iterable, Iterator, Sequence

import msgspec

from coordinator import limits, role
from coordinator.config import findings, model, notation, validation
from coordinator.config.reading import document_stream, merge, repair, scalars
from coordinator.support import decoding

_RULE_OF_MISSING = {"schema": "S01", "general": "S02", "master_domain": "S02"}

_TYPOGRAPHIC = re.compile("'[\u201c\u201d\u201e\u2018\u2019\u00ab\u00bb]")
"""A value in a message that begins with a quote of a text processor."""

_Finding = findings.Finding  # from Python 3.14 on, a field hides the module of its name


class Source(msgspec.Struct, frozen=True):
    """One file, as read."""

    name: str
    data: bytes


class Reading(msgspec.Struct, frozen=True):
    """The result of reading. The document may be set and still break static rules: see `valid`."""

    document: model.Document | None
    findings: tuple[_Finding, ...]
    texts: dict[str, str]
    """Decoded texts by source name; comments kept."""

    @property
    def valid(self) -> bool:
        """Whether there is a document without errors."""
        return self.document is not None and not findings.invalid(self.findings)

    @property
    def text(self) -> str:
        """The whole text; several files follow each other, each under its name."""
        return notation.stream(tuple(self.texts.items()))


def read(sources: Sequence[Source]) -> Reading:
    """Read the document in these texts and check S00 and the size only."""
    return _reading(sources, lambda _document, _lost: ())


def check(sources: Sequence[Source], catalogue: role.Catalogue) -> Reading:
    """Read the document in these texts and check all static rules; every finding has its position."""
    return _reading(sources, lambda document, lost: validation.validate(document, catalogue, lost=lost))


_Judge = Callable[[model.Document, Sequence[findings.Path]], Sequence[findings.Finding]]


def _reading(sources: Sequence[Source], judge: _Judge) -> Reading:
    collector, lost = findings.Findings(), document_stream.Lost([], [])
    with _without_collections():
        texts = _texts(sources, collector)
        read = [
            merge.read(text)
            for name, whole in texts.items()
            for text in document_stream.texts(name, whole, collector, lost)
        ]
        known = [part for part in read if part is not None]
        if len(texts) < len(sources) or len(known) < len(read):
            lost.parts.append(())
        document = _judged(known, judge, collector, lost) if known else None
        return Reading(document, _by_place(collector.result()), texts)


@contextlib.contextmanager
def _without_collections() -> Iterator[None]:
    """Parsed data has no cycles; garbage collection among millions of values would take longer than reading."""
    enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if enabled:
            gc.enable()


def _texts(sources: Sequence[Source], collector: findings.Findings) -> dict[str, str]:
    size = sum(len(source.data) for source in sources)
    if size > limits.DOCUMENT_BYTES:
        collector.error(
            "S19", (), f"the document is too large (got {size} bytes, have {limits.DOCUMENT_BYTES})"
        )
        return {}
    if not sources:
        collector.error("S00", (), "there is no document", "name a file, or a folder that holds some")
    texts = {}
    for source in sources:
        try:
            texts[source.name] = decoding.document(source.data)
        except decoding.NotTextError as error:
            message = f"not {error.wanted} (the byte 0x{error.byte:02x})"
            place = (source.name, error.line, error.column)
            collector.add(findings.Finding("S00", "error", (), message, error.hint, *place))
    return texts


def _judged(
    known: Sequence[merge.Part], judge: _Judge, collector: findings.Findings, lost: document_stream.Lost
) -> model.Document | None:
    """The document in these parts, where the text allows one; all faults are reported."""
    mended = repair.fitted(merge.joined(known, collector, lost))
    whole = () not in lost.parts
    for fault in mended.faults:
        if fault.path in lost.stand_ins:
            collector.without_hint(fault.path)
        elif (whole or not fault.missing) and not _within(fault.path, lost.stand_ins):
            rule = _RULE_OF_MISSING.get(fault.missing, "S00")
            finding = findings.Finding(rule, "error", fault.path, fault.message, fault.hint)
            collector.add(_placed(known, finding, key=fault.at_key))
    if mended.document is None or not whole:
        return None
    broken = findings.invalid(collector.result())
    missing = (*lost.places, *mended.lost)
    lines = [*missing, *(fault.path for fault in mended.faults if not fault.at_key and not fault.missing)]
    for finding in judge(mended.document, missing):
        if finding.path in lost.stand_ins:
            collector.without_hint(finding.path)
        if not lines or (
            finding.severity == "error" and not any(_touch(finding.path, path) for path in lines)
        ):
            collector.add(_placed(known, finding))
    return None if broken else mended.document


def _within(path: findings.Path, others: Iterable[findings.Path]) -> bool:
    return any(path[: len(other)] == other for other in others)


def _placed(known: Sequence[merge.Part], finding: findings.Finding, *, key: bool = False) -> findings.Finding:
    """The finding with its position, and with numbers as written in the text."""
    part = max(known, key=lambda item: item.depth(finding.path))  # the first of several
    place = part.place(finding.path, key=key)
    message, hint = finding.message, finding.hint
    if not hint and _TYPOGRAPHIC.search(message):
        hint = "the quotes are part of the text: write straight ones"
    written = part.written(finding.path)
    if written:
        read = notation.shown(scalars.resolve(written))
        message = message.replace(f"(got {read})", f"(got {written})")
        hint = hint.replace(f'"{read}"', f'"{written}"')
    return msgspec.structs.replace(
        finding, message=message, hint=hint, file=place.file, line=place.line, column=place.column
    )


def _touch(item: findings.Path, other: findings.Path) -> bool:
    shared = min(len(item), len(other))
    return item[:shared] == other[:shared]


def _by_place(items: Sequence[findings.Finding]) -> tuple[findings.Finding, ...]:
    return tuple(
        sorted(
            items,
            key=lambda finding: (finding.severity, finding.file, finding.line, finding.column, finding.rule),
        )
    )
