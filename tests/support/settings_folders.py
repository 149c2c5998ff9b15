"""The way of a settings file to a program, without a coordinator: the file's keys, their check and their model."""

import msgspec

from tiercast.api import kv
from tiercast.common import key_names, key_types
from tiercast.settings import models
from tiercast_cli.keys.settings import kv_file
from tiercast_core.document.key_schemas import checking

PREFIX = "/kv/shop/"


def listed(schema, *, owned=True):
    return [kv.FolderSchema(prefix=PREFIX, text=msgspec.json.encode(schema).decode(), owned=owned)]


def to_keys(schema, *texts, owned=True, folder=PREFIX):
    layers = kv_file.read([(f"{number}.yaml", text) for number, text in enumerate(texts)])
    return kv_file.to_keys(layers, folder, listed(schema, owned=owned))


def with_types(keys):
    """Return the result of `to_keys` with a marker for its types."""
    return keys.texts | dict.fromkeys(key_types.to_markers("", keys.codes), "")


def problems(schema, texts, *, owned=True):
    """Return what the coordinator says about a whole folder."""
    folder = checking.Checker(PREFIX.encode(), schema, owned=owned)
    values = {(PREFIX + name).encode(): text.encode() for name, text in texts.items()}
    found = [problem for key, value in values.items() if (problem := folder.problem(key, value))]
    return list(map(str, found or folder.problems_across_keys(PREFIX.encode(), values)))


def load(model, texts, **options):
    """Return the settings and the warnings that a program gets."""
    converter = models.Model(model, **options)
    used = {name: text for name, text in texts.items() if converter.uses(name) or key_names.is_type_marker(name)}
    settings = converter.convert(used)
    return settings, converter.warnings(used, settings)
