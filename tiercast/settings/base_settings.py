"""Handles what `BaseSettings` of pydantic-settings does with its arguments: it has options among them, ignores their
case, and lets a class prefer other sources or drop the arguments altogether.
"""

import contextlib
import inspect
import re
import sys
from collections.abc import Iterator, Mapping
from typing import Any, Final

import msgspec

from tiercast.common import key_shapes, key_tree, wording
from tiercast.settings import model_fields, model_schemas

_HOOK: Final = "settings_customise_sources"
_OVERRULED: Final = "these keys have no effect"


def prepare(value: object, shape: key_shapes.Shape, above: str = "") -> None:
    """Remove each name that must not replace another spelling of itself. Raises `ShapeError` for a name that would be
    an option, such as `_env_file`.
    """
    if shape.parts and isinstance(value, list):
        for index, item in enumerate(value):
            prepare(item, shape.item(index), f"{above}{index}/")
    elif shape.parts and isinstance(value, dict):
        shape = shape.narrow(value)
        if classes := [part for part in shape.parts if model_schemas.BASE_SETTINGS in part]:
            for name in [name for name in value if name not in shape.names]:
                if name.startswith("_") and name in inspect.signature(_library().BaseSettings.__init__).parameters:
                    raise key_tree.ShapeError(f"the key {above}{name} would be an option of BaseSettings")
                if len(classes) == 1 and "patternProperties" in classes[0]:
                    _settle_case(value, name, classes[0], above)
        for name, item in value.items():
            prepare(item, shape.child(name), f"{above}{name}/")


def _settle_case(values: dict[str, Any], name: str, schema: Mapping[str, Any], above: str) -> None:
    field = next((one for one in schema["properties"] if one.lower() == name.lower()), None)
    ignores_extra = "additionalProperties" not in schema
    if field is None:
        return
    if field in values and ignores_extra:
        del values[name]
        model_fields.note(f"the key {above}{name} is ignored in favour of {above}{field}; delete one of the two")
    elif field in values:
        model_fields.note(f"the keys {above}{name} and {above}{field} set the same field; delete one of the two")


def validate(validator: Any, kind: Any, value: Any, *, strict: bool | None = None) -> Any:  # noqa: ANN401 any type
    """Validate a JSON value. `BaseSettings` passes its arguments on as Python objects, of which a strict field takes no
    list for a tuple and no text for a path. The fields that fail in this way are converted first.
    """
    pydantic = sys.modules["pydantic"]
    try:
        return validator.validate_json(msgspec.json.encode(value), strict=strict)
    except pydantic.ValidationError as error:
        faults = (one for one in error.errors() if one["loc"] and one["type"].endswith(("_type", "is_instance_of")))
        failed = {str(one["loc"][0]).lower() for one in faults}
        if not (failed and isinstance(value, dict) and hasattr(kind, "model_fields")):
            raise
        converted = {}
        for attribute, names, _ in model_fields.fields(kind):
            hint = kind.model_fields[attribute].annotation
            for name in (name for name in value if name.lower() in failed.intersection(map(str.lower, names))):
                with contextlib.suppress(pydantic.ValidationError, pydantic.PydanticUserError):
                    converted[name] = validate(pydantic.TypeAdapter(hint), hint, value[name], strict=True)
        if not converted:
            raise
    return validator.validate_python(value | converted)


def _library() -> Any:  # noqa: ANN401 it is optional
    return sys.modules["pydantic_settings"]


def admit_keys(kind: Any) -> None:  # noqa: ANN401 any class of pydantic
    """Make keys the last source of a class that drops its arguments, and note the keys that lose to another source.

    The class's hook is wrapped in place, because pydantic would not use a subclass for a nested model. Unless keys
    are being converted, the wrapper changes nothing.
    """
    if not hasattr(kind, _HOOK) or hasattr(getattr(vars(kind).get(_HOOK), "__func__", None), "admits_keys"):
        return
    hook = inspect.getattr_static(kind, _HOOK)
    if hook is vars(_library().BaseSettings)[_HOOK] and not kind.model_config.get("cli_parse_args"):
        return

    def customise(cls: type, /, *arguments: object, **sources: Any) -> tuple[object, ...]:  # noqa: ANN401 sources
        chosen = tuple(hook.__get__(None, cls)(*arguments, **sources))
        if cls is kind and model_fields.is_converting() and "init_settings" in sources:
            return _with_keys(kind, chosen, sources["init_settings"])
        return chosen

    customise.admits_keys = True  # type: ignore[attr-defined]
    setattr(kind, _HOOK, classmethod(customise))


def _with_keys(kind: Any, chosen: tuple[object, ...], keys: Any) -> tuple[object, ...]:  # noqa: ANN401 classes of pydantic
    if keys not in chosen:
        chosen = (*chosen, keys)
        if kind.model_config.get("extra") == "forbid":  # an unknown key has never stopped such a class
            aliases = [field.validation_alias for field in kind.model_fields.values()]
            choices = [one for alias in aliases for one in getattr(alias, "choices", [alias])]
            known = {*kind.model_fields, *(getattr(one, "path", [one])[0] for one in choices)}
            keys.init_kwargs = {name: value for name, value in keys.init_kwargs.items() if name in known}

    class Observer(_library().InitSettingsSource):  # type: ignore[misc]
        def __call__(self) -> dict[str, Any]:
            for source, values in self.settings_sources_data.items():
                if lost := list(_overlap(keys.init_kwargs, values)):
                    model_fields.note(
                        f"{_OVERRULED}, because {kind.__name__} prefers its source {source}: {wording.listing(lost)}"
                    )
            return {}

    place = chosen.index(keys)
    return (*chosen[:place], Observer(kind, {}), *chosen[place:])


def _overlap(keys: Mapping[str, Any], preferred: Mapping[str, Any], above: str = "") -> Iterator[str]:
    for name in (name for name in keys if name in preferred):
        if isinstance(keys[name], dict) and isinstance(preferred[name], dict):
            yield from _overlap(keys[name], preferred[name], f"{above}{name}/")
        else:
            yield above + name


def overruled(warning: str, texts: Mapping[str, str]) -> dict[str, str]:
    """Return the keys that a warning lists as having lost to another source. It is repeated when they change."""
    listed = re.split(r",? ", warning.rpartition(": ")[2].lower()) if warning.startswith(_OVERRULED) else []
    is_cut = "more" in listed
    return {
        name: text for name, text in texts.items() if is_cut or any(f"/{one}/" in f"/{name.lower()}/" for one in listed)
    }
