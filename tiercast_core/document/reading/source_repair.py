"""Edits source files so that they describe a document that was merged from compiled documents. The module is pure.

Each result is only a candidate, which the caller must compile and compare with that document.
"""

import copy
import itertools
import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import msgspec

from tiercast_core import names
from tiercast_core.document import applications, expansion, model
from tiercast_core.document.compiler import parameters, upgrade
from tiercast_core.document.reading import content_merge
from tiercast_core.document.reading.section_index import KEY, Files

_REFERENCE = re.compile(r"(\{(?:address|port):(?:\{\w+\}-)?)([\w-]+)\}")
_Values = Mapping[names.RoleName, Any]
"""The value of one parameter in each role, or `msgspec.UNSET` if the role lacks the parameter."""


def with_renamed_references(files: Files, renamed: Mapping[names.RoleName, names.RoleName]) -> Files:
    """Return the files with the new names of roles in their references, which may use full or short names."""
    spellings: dict[str, str] = {}
    for old, new in sorted(renamed.items()):
        spellings[old] = new
        for end in (match.end() for match in re.finditer("-+", old)):
            if old[:end] == new[:end]:
                spellings[old[end:]] = new[end:]
    return tuple(
        (name, _REFERENCE.sub(lambda match: f"{match[1]}{spellings.get(match[2], match[2])}}}", text))
        for name, text in files
    )


def with_fixed_values(files: Files, compiled: model.Document, target: model.Document) -> Files:
    """Return the files with the parameters of `target` in place of those that differ in `compiled`, which is the result
    of the files. Return nothing if the documents have different roles.

    A value is written into the definition that it comes from, and never into a role that overrides that definition. An
    override would outlast the next release of an application, and would keep that release from the role.
    """
    old, new = (expansion.expand(one, aliased=False, referring=False).roles for one in (compiled, target))
    if old.keys() != new.keys():
        return ()
    contents = [copy.deepcopy(content_merge.read_documents(text)) for _, text in files]
    documents = list(itertools.chain.from_iterable(contents))
    members: dict[tuple[str | None, str], list[names.RoleName]] = {}
    for name, role in sorted(target.roles.items()):
        members.setdefault((role.like, "" if role.like else name), []).append(name)
    for (template, role_name), roles in members.items():
        if all(old[name].params == new[name].params for name in roles):
            continue
        if (found := next(_definitions(documents, target, template, role_name), None)) is None:
            return ()
        before = {name: dict(parameters.walk(old[name].params)) for name in roles}
        after = {name: dict(parameters.walk(new[name].params)) for name in roles}
        escaped = {
            name: dict(parameters.walk(upgrade.escape_params(target, one.type, one.params, one.params)))
            for name, one in ((name, new[name]) for name in roles)
        }
        for keys in sorted({keys for side in (before, after) for own in side.values() for keys in own}):
            values = [
                {name: own.get(keys, msgspec.UNSET) for name, own in side.items()} for side in (before, after, escaped)
            ]
            if values[0] != values[1]:
                _fix_parameter(*found, keys, values)
    texts = [content_merge.with_content(text, own) for (_, text), own in zip(files, contents, strict=True)]
    return tuple((name, text) for (name, _), text in zip(files, texts, strict=True) if text) if all(texts) else ()


def _definitions(
    documents: Sequence[dict[str, Any]], target: model.Document, template: str | None, role: str
) -> Iterator[tuple[dict[str, Any], dict[str, Any]]]:
    """Yield the map that can hold variables for a template or for a role without one, and the definition itself."""
    owner = applications.of_template(target, template or "")
    for whole in documents:
        scope = whole if owner == applications.DEFAULT else (whole.get(KEY) or {}).get(owner) or {}
        if definition := (scope.get("templates" if template else "roles") or {}).get(template or role):
            yield scope, definition
    for whole in documents:  # the compiler creates a template for a role of a site template
        for site in (whole.get("site_templates") or {}).values():
            if definition := ((site or {}).get("roles") or {}).get(template):
                yield whole, definition


def _fix_parameter(
    scope: dict[str, Any], definition: dict[str, Any], keys: parameters.Keys, values: Sequence[_Values]
) -> None:
    """Write one parameter into a definition. `values` holds the compiled values, the required ones, and the required
    ones in the syntax of a source. The correct items of a list keep their placeholders.
    """
    params, (before, after, escaped) = definition.get("params") or {}, values
    written = dict(parameters.walk(params)).get(keys)
    if isinstance(written, list) and all(
        isinstance(one, list | tuple) and len(one) == len(written) for side in values for one in side.values()
    ):
        value: object = [
            item
            if all(before[name][index] == after[name][index] for name in after)
            else _expression(scope, {name: one[index] for name, one in escaped.items()})
            for index, item in enumerate(written)
        ]
    else:
        value = _expression(scope, escaped)
    if keys[0] == "files" and keys[2:] == ("text",):
        params = parameters.with_value(params, (*keys[:2], "template"), msgspec.UNSET)
    definition["params"] = parameters.with_value(params, keys, value)


def _expression(scope: dict[str, Any], values: _Values) -> object:
    """Return the value that all roles share. Otherwise, add a variable for each role, and return their placeholder."""
    first = next(iter(values.values()))
    if all(one == first for one in values.values()) or msgspec.UNSET in values.values():
        return first
    known = scope.get("variables") or {}
    prefixes = (f"fixed{number}-" for number in itertools.count(1))
    prefix = next(one for one in prefixes if not any(name.startswith(one) for name in known))
    scope["variables"] = known | {f"{prefix}{name}": value for name, value in values.items()}
    return f"{{var:{prefix}{{role}}}}"
