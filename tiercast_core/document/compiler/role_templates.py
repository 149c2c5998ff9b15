"""Resolves the role templates that extend another template with `like`."""

from collections.abc import Iterator, Mapping
from typing import Any

import msgspec

from tiercast.api import findings
from tiercast.common import limits
from tiercast_core.document import expansion, model
from tiercast_core.document.compiler import parameters, source

Templates = Mapping[str, source.SourceTemplate]
_SETTINGS = tuple(name for name in model.Template.__struct_fields__ if name not in {"type", "params"})


def inheritance_chain(templates: Templates, name: str | None) -> Iterator[str]:
    """Yield a template's name and the names of those that it extends, up to an unknown name or a cycle."""
    seen = set[str]()
    while name in templates and name not in seen and len(seen) <= limits.NESTING:
        assert name is not None
        yield name
        seen.add(name)
        name = templates[name].like


def resolve(document: source.SourceDocument, collector: findings.Findings) -> source.SourceDocument:
    """Return the document with everything that a template inherits written into that template."""
    written, result = document.templates, {}
    for name, template in written.items():
        *derived, base = inheritance_chain(written, name)
        result[name] = written[base]
        for other in reversed(derived):
            result[name] = _extend(result[name], written[other])
        if written[base].like is not None:
            _report_broken_chain(document, (*derived, base), collector)
        elif template.like is None and not template.type:
            hint = "give it a `type`, or name another template in `like`"
            collector.error("S08", source.template_path(document, name), f"the template {name} has no type", hint)
    return msgspec.structs.replace(document, templates=result)


def to_flat(template: source.SourceTemplate) -> model.Template:
    """Return a resolved template without `like`, and with its file templates marked."""
    settings = {name: getattr(template, name) for name in _SETTINGS}
    return model.Template(template.type, params=parameters.with_file_templates(template.params), **settings)


def _report_broken_chain(document: source.SourceDocument, chain: tuple[str, ...], collector: findings.Findings) -> None:
    """Report why a chain of templates has no beginning, unless a template in the chain reports it for itself."""
    templates = document.templates
    path, missing = (*source.template_path(document, chain[0]), "like"), templates[chain[-1]].like or ""
    if missing == chain[0]:
        collector.error("S08", path, f"templates extend each other in a cycle: {' -> '.join((*chain, missing))}")
    elif missing not in templates and len(chain) == 1:
        hint = collector.suggest(missing, templates, "define the template under `templates`")
        collector.error("S08", path, f"there is no template named {missing!r}", hint)
    elif missing in templates and missing not in chain:
        collector.error("S19", path, f"the inheritance chain of templates is too long (limit {limits.NESTING})")


def _extend(base: source.SourceTemplate, own: source.SourceTemplate) -> source.SourceTemplate:
    inherited = {name: getattr(base, name) for name in (*_SETTINGS, "runs_with") if getattr(own, name) is None}
    params = expansion.merge_params(_without_replaced_texts(base.params, own.params), own.params)
    return msgspec.structs.replace(own, type=own.type or base.type, params=params, **inherited)


def _without_replaced_texts(base: parameters.Params, own: parameters.Params) -> Mapping[str, Any]:
    """Remove the inherited content of each file that has its own, so that `text` and `template` replace each other."""
    files = own.get("files")
    for name, file in files.items() if isinstance(files, dict) else ():
        for key in ("text", "template") if isinstance(file, dict) and file.keys() & {"text", "template"} else ():
            if parameters.matching_depth(base, path := ("files", name, key)) == len(path):
                base = parameters.with_value(base, path, msgspec.UNSET)
    return base
