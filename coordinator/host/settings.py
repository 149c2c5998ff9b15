"""Settings of a process (the configuration of the system is the document), and the paths of its files.

From options and `TIERCAST_*` variables. Worker nodes read them too, hence msgspec rather than pydantic.
"""

import enum
import hashlib
import pathlib
import shlex
from collections.abc import Mapping

import msgspec

from coordinator import errors, limits
from coordinator.support import redaction

PREFIX = "TIERCAST_"


SOCKETS = ("shell", "view", "store")
"""Sockets of a server, by their names below `run`."""


class LogForm(enum.StrEnum):
    AUTO = "auto"
    JSON = "json"
    TEXT = "text"


class LogLevel(enum.StrEnum):
    DEBUG = "debug"
    INFO = "info"
    WARNING = "warning"
    ERROR = "error"


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """The settings of one process; each field is also the variable `TIERCAST_<FIELD>`."""

    dir: str = "/var/lib/tiercast"
    log_form: LogForm = LogForm.AUTO
    log_level: LogLevel = LogLevel.INFO


def read(environment: Mapping[str, str], flags: Mapping[str, str | None] | None = None) -> Settings:
    """Options take precedence over variables, variables over defaults. Raises `UsageError`."""
    fields = Settings.__struct_fields__
    result = {field: variable(environment, PREFIX + field.upper()) for field in fields}
    result = {
        field: value.lower() if field.startswith("log_") else value
        for field, value in result.items()
        if value
    }
    result |= {name: value for name, value in (flags or {}).items() if value is not None}
    try:
        return msgspec.convert(result, Settings)
    except msgspec.ValidationError as wrong:
        raise errors.UsageError(
            f"a setting cannot be used: {redaction.reason(wrong)}", hint="see `tiercast server run --help`"
        ) from None


def variable(environment: Mapping[str, str], name: str) -> str:
    """One variable, without the carriage return of files with Windows line ends; empty where it is not set."""
    return environment.get(name, "").strip("\r\n")


class Layout:
    """The paths below a server's directory."""

    def __init__(self, root: str | pathlib.Path) -> None:
        self.root = pathlib.Path(root).absolute()
        self.word = shlex.quote(str(self.root))
        """The directory, quoted for a command that people copy."""
        self.identity = self.root / "identity"
        self.ledger = self.root / "ledger"
        self.store = self.root / "store"
        self.nodes = self.root / "nodes"
        self.state = self.root / "state"
        self.run = self.root / "run"
        self.logs = self.root / "logs"

    def check(self) -> None:
        """Raises `UsageError` where the directory's path is too long for its Unix sockets."""
        for name in SOCKETS:
            self.socket(name)

    def socket(self, name: str) -> str:
        """Path of a Unix socket under `run`; a long name is replaced by its hash. Raises `UsageError` where even that
        is too long.
        """
        short = f"{hashlib.sha256(name.encode()).hexdigest()[:12]}.sock"
        paths = [str(self.run / file) for file in (f"{name}.sock", short)]
        for path in paths:
            if len(path.encode()) <= limits.UNIX_PATH_BYTES:
                return path
        result = f"(got {len(paths[-1].encode())}, have {limits.UNIX_PATH_BYTES})"
        raise errors.UsageError(
            f"{self.root} is too long a path for the sockets below it {result}", hint="choose a shorter --dir"
        )


def given(directory: str | None) -> str:
    """The option that names this directory in a command to type; empty where none was given."""
    return "" if directory is None else f" --dir {shlex.quote(directory)}"
