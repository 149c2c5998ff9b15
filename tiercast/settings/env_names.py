"""Matches keys to the fields of a `BaseSettings` class as pydantic-settings matches the entries of a `.env` file.

Invariant: a key that has exactly the name of a field keeps its meaning, and takes precedence.
"""

from collections.abc import Mapping
from typing import Any

from tiercast.common import key_shapes, wording


class EnvNames:
    """Translates names such as `SHOP_DB__PORT` into `db/port`. For any other kind of class, it changes nothing."""

    def __init__(self, model: Any, shape: key_shapes.Shape) -> None:  # noqa: ANN401 any class
        self._config, self._shape = getattr(model, "model_config", {}), shape
        self._fields: dict[str, str] = {}
        """The key of each field, by the folded name of its variable."""
        if "env_prefix" in self._config:
            prefix, target = self._config["env_prefix"], self._config.get("env_prefix_target", "variable")
            for name in shape.names:
                field = model.model_fields.get(name)
                is_alias = field is None or field.validation_alias == name
                has_prefix = target in {"all", "alias" if is_alias else "variable"}
                self._fields.setdefault(self._fold(prefix * has_prefix + name), name)

    def list_variables(self) -> list[tuple[str, str]] | None:
        """Return each field's variable, and the beginning of those of its nested fields if it can have any."""
        delimiter = self._config.get("env_nested_delimiter")
        return [
            (variable, variable + delimiter if delimiter and "object" in self._shape.child(name).types else "")
            for variable, name in self._fields.items()
        ] or None

    def _fold(self, name: str) -> str:
        return name if self._config.get("case_sensitive") else name.lower()

    def translate(self, name: str) -> str:
        """Return the key for which a variable stands, or else the name itself."""
        if not self._fields or "/" in name or name in self._shape.names:
            return name
        folded, delimiter = self._fold(name), self._config.get("env_nested_delimiter") or ""
        if key := self._fields.get(folded):
            return name if self._fold(key) == folded else key  # the class itself ignores the case of its arguments
        for variable in sorted(self._fields, key=len, reverse=True) if delimiter else ():
            path = [self._fields[variable]]
            if folded.startswith(variable + delimiter) and "object" in (shape := self._shape.child(path[0])).types:
                splits = (self._config.get("env_nested_max_split") or 0) - 1
                for part in folded[len(variable + delimiter) :].split(delimiter, splits):
                    path.append(next((one for one in shape.names if self._fold(one) == part), part))
                    shape = shape.child(path[-1])
                return "/".join(path)
        return name

    def apply(self, texts: Mapping[str, str]) -> tuple[Mapping[str, str], list[str]]:
        """Return the texts under their translated names, with a warning if some of them give way to others."""
        if not self._fields:
            return texts, []
        keys = {name: self.translate(name) for name in texts}
        unprefixed = {self._fold(key) for key in self._fields.values()} - self._fields.keys()
        has_prefix = any(key != name and self._fold(key.partition("/")[0]) in unprefixed for name, key in keys.items())
        result, ignored = dict[str, str](), []
        for name in sorted(texts, key=lambda name: (keys[name] != name, name)):
            text, is_variable = texts[name], name not in self._shape.names and "/" not in name
            if keys[name] in result or (has_prefix and is_variable and self._fold(name) in unprefixed):
                ignored.append(name)
            elif not (is_variable and not text and self._config.get("env_ignore_empty")):
                result[keys[name]] = "null" if is_variable and text == self._config.get("env_parse_none_str") else text
        warning = "these keys are ignored, because they lack the class's env_prefix or another key sets their field"
        return result, [f"{warning}: {wording.listing(ignored)}"] if ignored else []
