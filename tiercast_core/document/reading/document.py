"""Converts the files of a document to a flat document. It checks their size, encoding, syntax and shape, compiles
them, and applies the static rules.

The functions take only bytes as input, so that the coordinator can run them in a child process. They never raise an
exception for invalid input; the result is either a document or at least one error.
"""

import contextlib
import functools
import gc
import re
from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import Any

import msgspec

from tiercast.api import findings
from tiercast.common import decoding, limits
from tiercast_core import names, role
from tiercast_core.document import grants, model, rollout_settings, shape, shape_hints, validation
from tiercast_core.document.compiler import flatten, running, site_memo, source, upgrade
from tiercast_core.document.reading import empty_keys, program_texts, repair, variable_numbers
from tiercast_core.formats import document_stream, merge, notation, positions, scalars

_RULE_OF_MISSING = {"schema": "S01", "general": "S02", "master_domain": "S02"}

_TYPOGRAPHIC = re.compile("'[\u201c\u201d\u201e\u2018\u2019\u00ab\u00bb]")
"""Matches a quoted value in an error message if the value starts with a typographic quotation mark."""

_Grants = grants.Grants
_Path = findings.Path
_Finding = findings.Finding  # a field hides the module of its name


class Source(msgspec.Struct, frozen=True):
    """The name and content of one file of a document."""

    name: str
    data: bytes


class Reading(msgspec.Struct, frozen=True):
    """The result of reading a document. Even if `document` is set, the document may violate static rules, so check
    `valid` before using it.
    """

    document: model.Document | None
    findings: tuple[_Finding, ...]
    texts: dict[str, str]
    """The decoded text of each source file, including comments, by file name."""
    uses_defaults: bool = False
    """Whether the result depends on the running system."""
    former: dict[names.SiteName, tuple[names.SiteName, ...]] | None = None
    """The sites for which a `tiercast/2` source writes `former`, with the written value. None for a flat document."""
    grants: _Grants = {}
    """The grants of a `tiercast/2` source, which the flat document does not have."""
    assumed: frozenset[_Path] = frozenset()
    """The paths of the master site and its servers, if they come from the defaults instead of the source."""

    @property
    def valid(self) -> bool:
        """Return whether a document was read and has no errors."""
        return self.document is not None and not findings.has_errors(self.findings)

    @property
    def text(self) -> str:
        """Return the source text of the whole document. If there are several files, they are concatenated, and each
        file is preceded by its name.
        """
        return notation.join_yaml_files(tuple(self.texts.items()))


class TracedReading(msgspec.Struct, frozen=True):
    """A `Reading` with the mapping back to source positions. Unlike a `Reading`, it cannot be sent to another
    process.
    """

    reading: Reading
    parts: Sequence[merge.ParsedPart] = ()
    written: model.Document | None = None
    """The document before compilation."""
    compiled: flatten.Compiled | None = None
    """The result of the compilation, or None for a `tiercast/1` document, which is not compiled."""

    def position(self, path: findings.Path) -> positions.Position:
        """Return the file, line and column at which the value at a source path is written."""
        return _part_defining(self.parts, path).position(path)


class Memo(msgspec.Struct, frozen=True):
    """What one call of `check` leaves for the next, so that only the changed sites are compiled and validated."""

    compiled: site_memo.Memo = msgspec.field(default_factory=site_memo.Memo)
    validated: validation.Memo = msgspec.field(default_factory=validation.Memo)


class _CompileInputs(msgspec.Struct, frozen=True):
    """The inputs of the compiler and the static rules, besides the document."""

    catalogue: role.Catalogue | None
    system: running.RunningSystemLookup
    memo: Memo | None


def read(sources: Sequence[Source], basis: running.RunningSystem = running.NONE) -> Reading:
    """Parse and compile the document in these files, without checking the static rules."""
    return read_traced(sources, None, basis).reading


def check(
    sources: Sequence[Source],
    catalogue: role.Catalogue,
    basis: running.RunningSystem = running.NONE,
    memo: Memo | None = None,
) -> Reading:
    """Parse and compile the document in these files, and check all static rules. Every error and warning has a
    file, line and column. With a `memo`, the result is equal, but the keys of its document are sorted.
    """
    with _pause_gc():
        result = read_traced(sources, catalogue, basis, memo)
        reading = result.reading
        if result.compiled is not None:
            result.compiled.origins.clear()
        del result  # the first collection after the pause would examine all of it
    return reading


def read_traced(
    sources: Sequence[Source],
    catalogue: role.Catalogue | None = None,
    basis: running.RunningSystem = running.NONE,
    memo: Memo | None = None,
) -> TracedReading:
    """Parse and compile a document, and keep the mapping from its values to their source positions. The static
    rules are checked only if `catalogue` is given. `basis` is the system from which the defaults come.
    """
    system = running.RunningSystemLookup(basis)
    collector, lost = findings.Findings(), document_stream.RejectedPaths([], [])
    with _pause_gc():
        texts = _decode_sources(sources, collector)
        with_content = {name: text for name, text in texts.items() if not document_stream.is_blank(text)}
        parsed = [
            merge.read(text)
            for name, file_text in (with_content or texts).items()
            for text in document_stream.split_documents(name, file_text, collector, lost)
        ]
        parts = [part for part in parsed if part is not None]
        if len(texts) < len(sources) or len(parts) < len(parsed):
            lost.parts.append(())
        written, compiled, document = (
            _compile_and_validate(parts, collector, lost, _CompileInputs(catalogue, system, memo))
            if parts
            else (None, None, None)
        )
        has_keep = any(isinstance(one := part.value.get("rollout"), dict) and "keep" in one for part in parts)
        document = None if document is None else rollout_settings.to_stored_form(document, has_keep=has_keep)
        for finding in filter(None, (part.format_finding for part in parts)):
            collector.add(finding)
        return TracedReading(
            Reading(
                document,
                _sort_by_position(collector.result()),
                texts,
                system.is_consulted,
                _former(written),
                written.grants if isinstance(written, source.SourceDocument) else {},
                frozenset() if compiled is None else compiled.origins.default_places(),
            ),
            parts,
            written,
            compiled,
        )


def _former(written: object) -> dict[names.SiteName, tuple[names.SiteName, ...]] | None:
    if not isinstance(written, source.SourceDocument):
        return None
    return {name: site.former for name, site in written.sites.items() if site.former or site.new}


@contextlib.contextmanager
def _pause_gc() -> Iterator[None]:
    """Pause the garbage collector. Parsed data has no cycles, and scanning millions of values would take longer
    than parsing them.
    """
    enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if enabled:
            gc.enable()


def _decode_sources(sources: Sequence[Source], collector: findings.Findings) -> dict[str, str]:
    size = sum(len(file.data) for file in sources)
    if size > limits.DOCUMENT_BYTES:
        collector.error("S19", (), f"the document is too large: {size:,} bytes (limit {limits.DOCUMENT_BYTES:,})")
        return {}
    if not sources:
        collector.error(
            "S00",
            (),
            "there is no document, because no file was given",
            "specify a file, or a folder that contains YAML or JSON files",
        )
    texts = {}
    for file in sources:
        try:
            texts[file.name] = decoding.document(file.data)
        except decoding.NotTextError as error:
            message = f"the file is not {error.expected_encoding}: it contains the byte 0x{error.byte:02x}"
            place = (file.name, error.line, error.column)
            collector.add(findings.Finding("S00", "error", (), message, error.hint, *place))
    return texts


def _compile_and_validate(
    parts: Sequence[merge.ParsedPart],
    collector: findings.Findings,
    lost: document_stream.RejectedPaths,
    setting: _CompileInputs,
) -> tuple[model.Document | None, flatten.Compiled | None, model.Document | None]:
    """Merge, compile and validate the parsed files, and report all errors to `collector`. Return the document as
    written, the compiler's result and the flat document. Each of the three is None if it could not be built.
    """
    value = merge.join(parts, collector, lost)
    is_source = value.get("schema") == model.SOURCE_SCHEMA
    spelling = functools.partial(_spelling, parts)
    numbers = variable_numbers.keep_spelling(value, spelling) if is_source else {}
    program_texts.keep_spelling(value, spelling, is_source=is_source)
    repaired = _convert(value, is_source=is_source)
    whole = () not in lost.parts
    _report_type_errors(parts, repaired.faults, collector, lost, is_source=is_source)
    missing = (*lost.paths, *repaired.lost)
    if repaired.document is None or not whole or (is_source and (missing or repaired.faults)):
        return None, None, None
    if not is_source and any(fault.at_key and source.schema_allows_key(fault.path) for fault in repaired.faults):
        return None, None, None
    broken = findings.has_errors(collector.result())
    faulty = [*missing, *(fault.path for fault in repaired.faults if not fault.at_key and not fault.missing)]
    document, compiled = repaired.document, None
    if isinstance(document, source.SourceDocument):
        compiled, errors = _compile_source(parts, document, numbers, collector, setting)
        if compiled is None:
            return repaired.document, None, None
        document, broken, faulty = compiled.document, broken or bool(errors), [*faulty, *errors]
    empty = () if faulty else _report_empty_keys(parts, repaired.document, compiled, collector)
    origin = compiled.origins.source_path if compiled else None
    catalogue, memo = setting.catalogue, setting.memo.validated if setting.memo else None
    if memo is not None:
        with contextlib.suppress(RecursionError, ValueError):  # rule S19 reports the cause
            document = model.normalise(document, memo.last.document)
    for finding in (
        () if catalogue is None else validation.validate(document, catalogue, lost=missing, origin=origin, memo=memo)
    ):
        if finding.path in lost.stand_ins:
            collector.remove_hints_at(finding.path)
        if finding.severity == "warning" and finding.path in empty:
            continue
        if not faulty or (
            finding.severity == "error" and not any(_paths_overlap(finding.path, path) for path in faulty)
        ):
            collector.add(_add_position(parts, finding))
    return repaired.document, compiled, None if broken else document


def _convert(value: dict[str, Any], *, is_source: bool) -> repair.RepairResult:
    if is_source:
        return repair.convert(upgrade.with_nested_templates(value), source.SourceDocument)
    if "applications" in value:  # its content has the shape of a source, so further errors would mislead
        return repair.RepairResult(None, [shape.Fault(("applications",), "", at_key=True)], ())
    return repair.convert(value, model.Document)


def _report_type_errors(
    parts: Sequence[merge.ParsedPart],
    faults: Sequence[shape.Fault],
    collector: findings.Findings,
    lost: document_stream.RejectedPaths,
    *,
    is_source: bool,
) -> None:
    whole = () not in lost.parts
    for fault in faults:
        if fault.path in lost.stand_ins:
            collector.remove_hints_at(fault.path)
        elif (whole or not fault.missing) and not _is_under_any(fault.path, lost.stand_ins):
            message, hint = fault.message, fault.hint
            if fault.at_key and not is_source and source.schema_allows_key(fault.path):
                message = f"the key {fault.path[-1]!r} requires `schema: {model.SOURCE_SCHEMA}`"
                hint = shape_hints.UPGRADE
            finding = findings.Finding(_RULE_OF_MISSING.get(fault.missing, "S00"), "error", fault.path, message, hint)
            collector.add(_add_position(parts, finding, key=fault.at_key))


def _compile_source(
    parts: Sequence[merge.ParsedPart],
    document: source.SourceDocument,
    numbers: source.Numbers,
    collector: findings.Findings,
    setting: _CompileInputs,
) -> tuple[flatten.Compiled | None, list[findings.Path]]:
    """Compile a `tiercast/2` source document. Return the compiler's result and the paths at which the compiler
    found errors.
    """
    catalogue, memo = setting.catalogue or {}, setting.memo.compiled if setting.memo else None
    of_compiler = findings.Findings()
    compiled = flatten.compile_source(document, of_compiler, catalogue, numbers, setting.system, memo)
    if compiled is None and memo is not None and memo.clear():
        # Only a full compilation shows whether and where a limit is exceeded.
        return _compile_source(parts, document, numbers, collector, setting)
    reported = of_compiler.result()
    for finding in reported:
        collector.add(_add_position(parts, finding))
    return compiled, [finding.path for finding in reported if finding.severity == "error"]


def _report_empty_keys(
    parts: Sequence[merge.ParsedPart],
    written: model.Document,
    compiled: flatten.Compiled | None,
    collector: findings.Findings,
) -> Collection[findings.Path]:
    """Report the keys without a value, and return their paths."""
    reported = empty_keys.check(written, compiled, lambda path: _part_defining(parts, path).is_empty_key(path))
    for finding in reported.values():
        collector.add(_add_position(parts, finding, key=True))
    return reported.keys()


def _spelling(parts: Sequence[merge.ParsedPart], path: findings.Path) -> str:
    return _part_defining(parts, path).spelling(path)


def _part_defining(parts: Sequence[merge.ParsedPart], path: findings.Path) -> merge.ParsedPart:
    """Return the parsed file that defines the value at a path. If no file contains the whole path, return the first
    file that contains the longest prefix of the path.
    """
    return max(parts, key=lambda part: part.depth(path))


def _is_under_any(path: findings.Path, others: Iterable[findings.Path]) -> bool:
    return any(path[: len(other)] == other for other in others)


def _add_position(
    parts: Sequence[merge.ParsedPart], finding: findings.Finding, *, key: bool = False
) -> findings.Finding:
    """Return a validation error or warning with its file, line and column added. Numbers in the message are changed
    to their spelling in the source, such as `0644` instead of `644`.
    """
    part = _part_defining(parts, finding.path)
    place = (
        part.word_position(finding.path, finding.word)
        if isinstance(finding, findings.WordFinding) and (finding.word or type(finding) is findings.WordFinding)
        else part.position(finding.path, key=key)
    )
    message, hint = finding.message, finding.hint
    if not hint and _TYPOGRAPHIC.search(message):
        hint = "typographic quotes count as part of the text; use straight quotes"
    written = part.spelling(finding.path)
    if written:
        parsed = notation.format_value(scalars.resolve(written))
        message = re.sub(rf"\bfound {re.escape(parsed)}(?![\w.])", lambda _: f"found {written}", message)
        hint = hint.replace(f'"{parsed}"', f'"{written}"')
    fields = (finding.rule, finding.severity, finding.path, message, hint, place.file, place.line, place.column)
    if isinstance(finding, findings.ErrorIfChanged):
        return findings.ErrorIfChanged(*fields, concerns=finding.concerns)
    return findings.Finding(*fields)


def _paths_overlap(item: findings.Path, other: findings.Path) -> bool:
    shared = min(len(item), len(other))
    return item[:shared] == other[:shared]


def _sort_by_position(items: Sequence[findings.Finding]) -> tuple[findings.Finding, ...]:
    return tuple(
        sorted(
            items,
            key=lambda finding: (finding.severity, finding.file, finding.line, finding.column, finding.rule),
        )
    )
