"""`python -m tiercast.schema MODULE:CLASS` prints the JSON Schema of a class of settings, for `kv apply --schema`."""

import contextlib
import functools
import importlib
import sys
from collections.abc import Sequence
from typing import Any, Final

import msgspec

from tiercast import errors
from tiercast.settings import models, reasons

_EXIT_USAGE: Final = 64
_USAGE: Final = """usage: python -m tiercast.schema MODULE:CLASS

Print the JSON Schema of a dataclass, a msgspec struct or a pydantic model, such as shop_settings:ShopSettings."""


def _load(name: str) -> Any:  # noqa: ANN401 whatever the name stands for
    module_name, _, attribute = name.partition(":")
    if not all(part.isidentifier() for part in (*module_name.split("."), *attribute.split("."))):
        raise errors.UsageError(f"expected MODULE:CLASS, such as shop.settings:ShopSettings, but got {name!r}")
    try:
        module = importlib.import_module(module_name)
    except Exception as error:  # a module that creates its settings may quote their values in the error
        reason = str(error) if isinstance(error, ImportError | SyntaxError) else type(error).__name__
        raise errors.UsageError(
            f"cannot import {module_name}: {reason}{reasons.locate(error)}",
            hint=f"run the command where `python -c 'import {module_name}'` succeeds",
        ) from error
    try:
        return functools.reduce(getattr, attribute.split("."), module)
    except AttributeError:
        raise errors.UsageError(f"the module {module_name} has no class {attribute}") from None


def main(arguments: Sequence[str]) -> int:
    """Return the exit code."""
    if not {"-h", "--help"}.isdisjoint(arguments):
        sys.stdout.write(f"{_USAGE}\n")
        return 0
    if len(arguments) != 1:
        sys.stderr.write(f"{_USAGE}\n")
        return _EXIT_USAGE
    try:
        with contextlib.redirect_stdout(sys.stderr):  # the module may print something
            schema = models.describe(model := _load(arguments[0]))
            sys.stderr.writelines(f"warning: {one}\n" for one in models.find_warnings(model))
    except errors.UsageError as error:
        sys.stderr.write(f"error: {error.message}\n" + (error.hint and f"hint: {error.hint}\n"))
        return _EXIT_USAGE
    sys.stdout.buffer.write(msgspec.json.format(msgspec.json.encode(schema)) + b"\n")
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
