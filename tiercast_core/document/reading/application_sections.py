"""Compares and exchanges the sections of applications in source files. The module is pure.

A file is a pair of its name and its text. A section is exchanged line by line, so that the comments and the layout of
both documents survive. The result is parsed again. If its content is not the expected one, as after a section in flow
style, then more and more of the file is written anew from its content, until the content is right.

All functions raise `UsageError`, with the file and the line, if a file is unreadable.
"""

import contextlib
from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import Any

import msgspec

from tiercast import errors
from tiercast.api import findings
from tiercast_core.document import applications, grants, model
from tiercast_core.document.compiler import source
from tiercast_core.document.reading import empty_parts, section_index
from tiercast_core.document.reading.section_index import KEY, Files
from tiercast_core.formats import format_checks, merge, positions, yaml_output

_Files = Sequence[tuple[str, str]]
_MARGIN = 2


def declared_applications(files: _Files) -> frozenset[str]:
    """Return the applications that have a section."""
    return frozenset(section_index.build(tuple(files)).sections)


def declared_templates(files: _Files) -> frozenset[str]:
    """Return the role templates of a valid source, including those that the compiler omits."""
    contents = [_content(tuple(files), piece) for piece in section_index.build(tuple(files)).pieces if piece.keys]
    sections = (section or {} for one in contents for section in (one, *(one.get(KEY) or {}).values()))
    return frozenset(name for section in sections for name in section.get("templates") or ())


def declared_grants(files: _Files) -> grants.Grants:
    """Return the grants of a document, by application."""
    written = {"grants": section_index.build(tuple(files)).grants}
    filled = empty_parts.fill_empty_keys(written, source.SourceDocument)
    try:
        result: grants.Grants = msgspec.convert(filled["grants"], grants.Grants)
    except msgspec.ValidationError:
        raise errors.UsageError(
            "the section `grants` is invalid", hint="run `tiercast validate` to see the errors"
        ) from None
    return result


def replaces_releases(files: _Files, names: Collection[str]) -> bool:
    """Return whether `rollout.replace` is on for all of these applications or, if there are none, for the document."""
    settings = section_index.build(tuple(files)).replace_settings
    return all(settings.get(name, settings.get("", False)) for name in names or ("",))


def declines_revert(files: _Files, names: Collection[str]) -> bool:
    """Return whether `rollout.auto_revert` is written as false for one of these applications or, if there are none, for
    the document.
    """
    if not any("auto_revert" in text for _, text in files):  # reading a large source takes seconds
        return False
    settings = section_index.build(tuple(files)).revert_settings
    return not all(settings.get(name, settings.get("", True)) for name in names or ("",))


def changed_applications(one: _Files, other: _Files) -> frozenset[str]:
    """Return the applications whose sections differ in content, and `default` if anything else differs in content."""
    old, new = section_index.build(tuple(one)), section_index.build(tuple(other))
    rest = () if old.rest == new.rest else (applications.DEFAULT,)
    return frozenset((*model.changed_names(old.sections, new.sections), *rest))


def has_shared_part(files: _Files) -> bool:
    """Return whether the files have any content besides `schema` and the sections of applications."""
    bare = (f"{KEY}: {{}}", f"schema: {model.SOURCE_SCHEMA}")
    return all(applications.DEFAULT in changed_applications(files, (("", text),)) for text in bare)


def with_sections(base: _Files, other: _Files, wanted: Collection[str]) -> Files:
    """Return the files of `base` with the sections of the `wanted` applications from `other`. A section that `other`
    lacks is removed. `other` may be a whole document, or only its key `applications`.
    """
    result, given = tuple(base), tuple(other)
    offered = section_index.build(given)
    for name in sorted(set(wanted) - {applications.DEFAULT}):
        index = section_index.build(result)
        sections = {key: digest for key, digest in index.sections.items() if key != name}
        if name in offered.sections:
            sections[name] = offered.sections[name]
        elif name not in index.sections:
            continue
        result = next(
            one
            for one in _splice_candidates(result, given, name)
            if _matches_expected_content(one, sections, index.rest)
        )
    return result


def with_value(files: Files, path: Sequence[str], value: object) -> Files:
    """Return the files with another value at a path, or without the value if it is `msgspec.UNSET`. The application or
    the YAML document that contains the value is written anew. Raises `UsageError` if the files lack the application or
    the site with which the path begins.
    """
    for piece in section_index.build(files).pieces:
        whole = _content(files, piece)
        if path[1] in (whole.get(path[0]) or {}):
            parent = whole
            for key in path[:-1]:
                parent[key] = dict(parent.get(key) or {})
                parent = parent[key]
            parent[path[-1]] = value
            if value is msgspec.UNSET:
                del parent[path[-1]]
            edited = _replace_lines(files, piece.file, piece.start, piece.end, _yaml_document_lines(piece, whole))
            return with_sections(files, edited, path[1:2]) if path[0] == KEY else edited
    raise errors.UsageError(f"the document has no entry {findings.format_path(tuple(path[:2]))}")


def as_yaml(name: str, text: str) -> str:
    """Return a JSON file in the form that `with_sections` gives it."""
    files = ((name, text),)
    piece = _find_section_document(files, applications.DEFAULT)
    lines = _yaml_document_lines(piece, _content(files, piece))
    return _replace_lines(files, piece.file, piece.start, piece.end, lines)[0][1]


def relocate_findings(
    reported: Iterable[findings.Finding],
    combined: _Files,
    base: _Files,
    other: _Files,
    wanted: Collection[str],
) -> tuple[findings.Finding, ...]:
    """Move the errors and warnings about a combination of two documents to the files that the user knows. Those in the
    `wanted` sections, of which `default` is everything outside the applications, refer to `other`. The rest refer to
    `base`, whose file names get the suffix "(active document)".
    """
    reported = tuple(one for one in reported if not format_checks.is_about_name(one))
    if not any(finding.file for finding in reported) or tuple(combined) == tuple(other):
        return reported
    result, old, new = (_Positions(tuple(files)) for files in (combined, base, other))

    def relocate(finding: findings.Finding) -> findings.Finding:
        is_in_section = len(finding.path) > 1 and finding.path[0] == KEY
        if (finding.path[1] if is_in_section else applications.DEFAULT) in wanted:
            return section_index.at_position(finding, new.map_finding_position(finding, result))
        moved = section_index.at_position(finding, old.map_finding_position(finding, result))
        return msgspec.structs.replace(moved, file=f"{moved.file} (active document)")

    return tuple(relocate(finding) if finding.file else finding for finding in reported)


def locate_finding(finding: findings.Finding, files: _Files, path: findings.Path) -> findings.Finding:
    """Return an error or warning with the position of a path in some files, or of the nearest key above that path."""
    return section_index.at_position(finding, _Positions(tuple(files)).position(path))


def missing_section_error(origin: str, application: str, declared: Collection[str]) -> errors.UsageError:
    """Return the error for a document that lacks an application's section. `origin` names the document."""
    known = sorted(declared)
    otherwise = (
        f"it declares {', '.join(known)}"
        if known
        else "put the application's settings under `applications:` and its name"
    )
    return errors.UsageError(
        f"{origin} has no section {KEY}.{application[:64]}",
        hint=findings.suggest(application[:64], known, otherwise),
    )


class _Positions:
    """Looks up positions in the files of one document."""

    def __init__(self, files: Files) -> None:
        self._parts = [part for _, _, part in section_index.parts(files)]
        self._lines = {file[0]: section_index.lines(file) for file in files}

    def map_finding_position(self, finding: findings.Finding, other: _Positions) -> positions.Position:
        """Return the position that corresponds to that of a finding in the files of `other`."""
        if not self._parts:
            return positions.Position(finding.file, finding.line, finding.column)
        here, there = self.position(finding.path), other.position(finding.path)
        line = here.line + finding.line - there.line
        own, written = self.line(here.file, line), other.line(finding.file, finding.line)
        if not own or own.lstrip() != written.lstrip():
            return here
        return positions.Position(here.file, line, finding.column + len(own) - len(written))

    def position(self, path: findings.Path) -> positions.Position:
        return max(self._parts, key=lambda part: part.depth(path)).position(path)

    def line(self, file: str, number: int) -> str:
        return "".join(self._lines.get(file, [])[max(number - 1, 0) : number])


def _matches_expected_content(files: Files, sections: dict[str, bytes], rest: bytes) -> bool:
    with contextlib.suppress(errors.UsageError):
        index = section_index.build(files)
        return (index.sections, index.rest) == (sections, rest)
    return False


def _splice_candidates(base: Files, other: Files, name: str) -> Iterator[Files]:
    """Yield versions of `base` with one section from `other`, starting with the one that keeps most of the text."""
    if not section_index.build(base).pieces:
        base = (*base, (f"{name}.yaml", f"{KEY}:\n"))
    for files in _restyled_variants(base, name):
        piece = _find_section_document(files, name)
        if None not in (*piece.keys.values(), *piece.sections.values()):
            yield from (_splice(files, piece, name, section) for section in _section_texts(other, name))
    piece = _find_section_document(base, name)
    whole = _content(base, piece)
    sections = {key: value for key, value in (whole.pop(KEY, None) or {}).items() if key != name}
    sections |= _section(other, name)
    whole |= {KEY: sections} if sections else {}
    yield _replace_lines(base, piece.file, piece.start, piece.end, _yaml_document_lines(piece, whole))


def _restyled_variants(base: Files, name: str) -> Iterator[Files]:
    """Yield the files unchanged, then with `applications` in block style, and then with its whole YAML document so."""
    yield base
    piece = _find_section_document(base, name)
    whole = _content(base, piece)
    if (block := piece.keys.get(KEY)) is not None:
        lines = _shift_lines(_to_yaml_lines({KEY: whole[KEY] or None}), block.margin)
        yield _replace_lines(base, piece.file, block.key, block.end, lines)
    yield _replace_lines(base, piece.file, piece.start, piece.end, _yaml_document_lines(piece, whole))


def _find_section_document(files: Files, name: str) -> section_index.YamlDocumentEntry:
    """Return the YAML document that has the section of an application, or that is the best place for it."""
    return max(
        section_index.build(files).pieces,
        key=lambda one: (name in one.sections, KEY in one.keys, "schema" in one.keys),
    )


def _part(files: Files, piece: section_index.YamlDocumentEntry) -> merge.ParsedPart:
    parts = section_index.parts((files[piece.file],), needs_marks=True)
    return next(part for _, text, part in parts if text.lines_before == piece.start)


def _content(files: Files, piece: section_index.YamlDocumentEntry) -> dict[str, Any]:
    return section_index.data_with_spelling(_part(files, piece))


def _section(files: Files, name: str) -> dict[str, Any]:
    """Return a section for writing it anew. A key without a value stays one, so that validation still finds it."""
    if (piece := section_index.build(files).piece_of(name)) is None:
        return {}
    part = _part(files, piece)

    def keep_empty(value: object, path: findings.Path) -> object:
        if isinstance(value, dict):
            return {key: keep_empty(item, (*path, key)) for key, item in value.items()}
        return msgspec.Raw(b"") if value is None and part.is_empty_key(path) else value

    return {name: keep_empty(section_index.data_with_spelling(part)[KEY][name], (KEY, name))}


def _section_texts(files: Files, name: str) -> Iterator[list[str]]:
    """Yield the lines of a section without indentation: first as its author wrote them, and then written anew."""
    piece = section_index.build(files).piece_of(name)
    if piece is not None and (block := piece.sections[name]) is not None:
        yield _shift_lines(section_index.lines(files[piece.file])[block.start : block.end], -block.margin)
    yield _to_yaml_lines(_section(files, name))


def _splice(files: Files, piece: section_index.YamlDocumentEntry, name: str, section: list[str]) -> Files:
    """Put the lines of a section in place of the current ones. Without lines, the section is removed."""
    outer, own = piece.keys.get(KEY), piece.sections.get(name)
    if own is not None and outer is not None:
        if not section and len(piece.sections) == 1:
            return _replace_lines(files, piece.file, outer.key, outer.end, [])
        keeps_comment = section and not section[0].startswith("#")
        start = own.key if keeps_comment else own.start
        return _replace_lines(files, piece.file, start, own.end, _shift_lines(section, own.margin))
    if last := [block for block in piece.sections.values() if block][-1:]:
        return _replace_lines(files, piece.file, last[0].end, last[0].end, _shift_lines(section, last[0].margin))
    lines = [f"{KEY}:", *_shift_lines(section, _MARGIN)]
    if outer is not None:
        return _replace_lines(files, piece.file, outer.key, outer.key + 1, _shift_lines(lines, outer.margin))
    end, margin = max(((one.end, one.margin) for one in piece.keys.values() if one), default=(piece.end, 0))
    return _replace_lines(files, piece.file, end, end, _shift_lines(lines, margin))


def _replace_lines(files: Files, number: int, start: int, end: int, new: Sequence[str]) -> Files:
    """Replace some lines of one file. A file that becomes empty is left out."""
    lines = section_index.lines(files[number])
    lines[start:end] = new if end < len(lines) or not new else [*new, ""]
    text = "\n".join(lines)
    return (*files[:number], *([(files[number][0], text)] if text.strip() else ()), *files[number + 1 :])


def _to_yaml_lines(value: dict[str, Any]) -> list[str]:
    return yaml_output.dump(value).split("\n")[:-1]


def _yaml_document_lines(piece: section_index.YamlDocumentEntry, value: dict[str, Any]) -> list[str]:
    return [*(["---"] if piece.start else []), *(_to_yaml_lines(value) or ["{}"])]


def _shift_lines(lines: Iterable[str], columns: int) -> list[str]:
    if columns >= 0:
        return [line and " " * columns + line for line in lines]
    return [line[:-columns].lstrip(" ") + line[-columns:] for line in lines]
