"""Passes the values that a program receives as text exactly as their author wrote them.

YAML would turn the argument `010` into 10, the variable `+4930123` into 4930123, and `True` into a boolean. In a
`tiercast/2` document, such a value becomes its source text before the document's shape is checked.
"""

from collections.abc import Iterator, Mapping
from typing import Any

from tiercast.api import findings
from tiercast_core.document import references
from tiercast_core.document.reading import variable_numbers

_TEXTS = (
    *(f"{command}.*" for command in references.COMMANDS),
    *(f"{check}.exec.*" for check in (*references.PROBES, references.RESTART_CHECK)),
    *("environment.*", "files.*", "files.*.text", "files.*.template", "files.*.mode", "umask"),
)
_DEFAULTS = "parameters.*.default"
"""The default of a job's parameter may also be a whole number, which stays one if it prints as it was written."""


def keep_spelling(document: dict[str, Any], spelling: variable_numbers.Spelling, *, is_source: bool) -> None:
    """Replace the numbers and booleans in the text parameters of programs with their source text, in place. A flat
    document must quote its texts, so only the defaults of its jobs are replaced.
    """
    for path, params in _programs(document):
        for pattern in (_DEFAULTS, *(_TEXTS if is_source else ())):
            for owner, key, place in _scalars_matching(params, pattern.split("."), (*path, "params")):
                written = spelling(place) or str(owner[key])
                if pattern != _DEFAULTS or type(owner[key]) is not int or written != str(owner[key]):
                    owner[key] = written


def _scalars_matching(
    owner: Any,  # noqa: ANN401 plain data
    steps: list[str],
    path: findings.Path,
) -> Iterator[tuple[Any, Any, findings.Path]]:
    if steps[0] != "*":
        keys = steps[:1] if isinstance(owner, dict) and steps[0] in owner else []
    elif isinstance(owner, list):
        keys = range(len(owner))  # type: ignore[assignment]  # indexes serve as keys
    else:
        keys = list(_dict_or_empty(owner))
    for key in keys:
        if steps[1:]:
            yield from _scalars_matching(owner[key], steps[1:], (*path, key))
        elif isinstance(owner[key], int | float):
            yield owner, key, (*path, key)


def _programs(document: Mapping[str, Any]) -> Iterator[tuple[findings.Path, dict[str, Any]]]:
    """Yield the path and the parameters of each template and role that runs a program."""
    templates = _dict_or_empty(document.get("templates"))
    site_templates = _dict_or_empty(document.get("site_templates"))
    owners: list[tuple[findings.Path, object, object]] = [
        ((section,), document.get(section), None) for section in ("templates", "roles")
    ]
    for name, application in _dict_or_empty(document.get("applications")).items():
        own = _dict_or_empty(_dict_or_empty(application).get("templates"))
        owners.append((("applications", name, "templates"), own, None))
        templates = own | templates
    for section in ("site_templates", "sites"):
        owners += [
            ((section, name, "roles"), _dict_or_empty(site).get("roles"), site)
            for name, site in _dict_or_empty(document.get(section)).items()
        ]
    for path, roles, site in owners:
        for name, role in _dict_or_empty(roles).items():
            if params := _dict_or_empty(_dict_or_empty(role).get("params")):
                layers = [role, *_inherited_definitions(name, _dict_or_empty(site), site_templates)]
                kind = _first_string_value(layers, "type") or _first_string_value(
                    [templates.get(_first_string_value(layers, "like"))], "type"
                )
                if kind in references.PROGRAMS:
                    yield (*path, name), params


def _inherited_definitions(name: str, site: Mapping[str, Any], site_templates: Mapping[str, Any]) -> Iterator[object]:
    """Yield the definitions of a site's role in the site templates that the site inherits from."""
    seen = set()
    while (parent := _first_string_value([site], "like")) in site_templates and parent not in seen:
        seen.add(parent)
        site = _dict_or_empty(site_templates[parent])
        yield _dict_or_empty(site.get("roles")).get(name)


def _first_string_value(layers: list[Any], key: str) -> str:
    return next((value for layer in layers if isinstance(value := _dict_or_empty(layer).get(key), str)), "")


def _dict_or_empty(value: object) -> dict[str, Any]:
    return value if isinstance(value, dict) else {}
