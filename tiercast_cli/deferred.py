"""Defers the imports that the most frequent commands rarely use, because imports are most of a command's time.
Without this module, `tiercast kv get` executes 75% more instructions.

`install` puts a placeholder for each module in `MODULES` into `sys.modules`. The first use of one of its attributes
imports the real module in the ordinary way, so a wrong entry costs time but changes no result.

A listed module must always exist, and must not be imported for its side effects. If it is part of an unlisted package,
it must be imported as `from package import module`. A package must be listed with all the modules that it imports,
because Python could otherwise load one of them twice.
"""

import _thread
import importlib
import sys
import types

_BY_PACKAGE = {
    "": (
        "array", "ast", "base64", "copy", "difflib", "hashlib", "ipaddress", "linecache", "ntpath", "random",
        "selectors", "shlex", "stringprep", "struct", "subprocess", "tempfile", "textwrap", "token", "tokenize",
        "traceback",
    ),
    "json": ("", ".decoder", ".encoder", ".scanner"),
    "msgspec.": ("inspect", "msgpack", "toml", "yaml"),
    "tiercast_core.": ("program", "role"),
    "tiercast_core.document.changes.": ("rendering", "text_changes"),
    "tiercast_cli.console.": ("line_breaks", "polling", "rollout_wait"),
    "tiercast_cli.keys.": (
        "kv_lock", "kv_site_listing", "kv_watch", "terminal_signals", "user_command", "watchdog",
    ),
    "tiercast_cli.keys.settings.": (
        "kv_readers", "kv_schema_file", "kv_schemas", "kv_site_writes", "kv_stages", "site_text",
    ),
    "tiercast_cli.console.output.": ("application_text",),
    "tiercast.api.": (
        "applications", "artifacts", "base", "measurements", "migration", "people", "prepare", "programs", "secrets",
        "unsupported", "views",
    ),
    "tiercast.common.": ("atomic_file", "redaction", "units"),
    "tiercast.connection.": ("dev_servers", "local_socket", "polling", "taking", "waiting"),
    "tiercast.connection.portable.": ("closable",),
}  # fmt: skip
MODULES = tuple(package + name for package, names in _BY_PACKAGE.items() for name in names)
_LOCK = _thread.RLock()


class _Placeholder(types.ModuleType):
    """Forwards to the module of the same name."""

    def __getattr__(self, name: str) -> object:
        return getattr(_load(self), name)

    def __setattr__(self, name: str, value: object) -> None:
        setattr(_load(self), name, value)


def _load(placeholder: _Placeholder) -> types.ModuleType:
    with _LOCK:  # another thread must not remove the real module
        if sys.modules.get(placeholder.__name__) is placeholder:
            del sys.modules[placeholder.__name__]
    return importlib.import_module(placeholder.__name__)


def install() -> None:
    """Defer the modules in `MODULES` that have not been imported yet."""
    for name in MODULES:
        sys.modules.setdefault(name, _Placeholder(name))
    if "typing_extensions" not in sys.modules:
        # msgspec takes three names from that large module if it can, and otherwise the same ones from `typing`.
        sys.modules["typing_extensions"] = None  # type: ignore[assignment]
        try:
            importlib.import_module("msgspec")
        finally:
            del sys.modules["typing_extensions"]
