"""Defines the local settings of one Tiercast process, and the paths of a server's files. Cluster-wide configuration
is not defined here but in the configuration document.

Settings come from command-line options and `TIERCAST_*` environment variables. Worker processes read the settings
too, so this module uses msgspec instead of the heavier pydantic.
"""

import enum
import hashlib
import os
import pathlib
import shlex
from collections.abc import Mapping

import msgspec

from tiercast import errors
from tiercast.common import limits, redaction

PREFIX = "TIERCAST_"
QUICK_READINESS = "TIERCAST_QUICK_READINESS"
"""The variable with which a server agent watches new programs only briefly, for development and tests."""
DEVELOPMENT = "TIERCAST_DEVELOPMENT"
"""The variable that `tiercast dev` gives its own server agent and worker processes."""


SOCKETS = ("shell", "view", "store")
"""The names of a server's sockets in its `run` directory."""
ISOLATED_FILE = "identity/isolated"
"""An empty file that marks the server of an isolated copy. A backup of the copy contains it too."""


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
    """The local settings of one process. Each field can be set with the environment variable `TIERCAST_<FIELD>`."""

    dir: str = "/var/lib/tiercast"
    log_form: LogForm = LogForm.AUTO
    log_level: LogLevel = LogLevel.INFO


def read(environment: Mapping[str, str], flags: Mapping[str, str | None] | None = None) -> Settings:
    """Read the settings. Options override environment variables, which override the defaults. Raises `UsageError`
    if a setting is invalid.
    """
    fields = Settings.__struct_fields__
    result = {field: variable(environment, PREFIX + field.upper()) for field in fields}
    result = {field: value.lower() if field.startswith("log_") else value for field, value in result.items() if value}
    result |= {name: value for name, value in (flags or {}).items() if value is not None}
    try:
        return msgspec.convert(result, Settings)
    except msgspec.ValidationError as error:
        raise errors.UsageError(
            f"a command-line option or TIERCAST_* variable is invalid: {redaction.reason(error)}",
            hint="run `tiercast server run --help` to see the options",
        ) from None


def variable(environment: Mapping[str, str], name: str) -> str:
    """Return an environment variable without any Windows line ending, or an empty string if it is not set."""
    return environment.get(name, "").strip("\r\n")


def is_development_server() -> bool:
    return variable(os.environ, DEVELOPMENT) == "1"


class ServerDirectoryLayout:
    """The paths of the files and subdirectories in a server's directory."""

    def __init__(self, root: str | pathlib.Path) -> None:
        self.root = pathlib.Path(root).absolute()
        self.quoted_root = shlex.quote(str(self.root))
        """The directory, shell-quoted for use in commands that users copy."""
        self.identity = self.root / "identity"
        self.ledger = self.root / "ledger"
        self.store = self.root / "store"
        self.artifacts = self.root / "artifacts"
        """The directory in which a coordinator stores artifacts."""
        self.releases = self.root / "releases"
        """The directory of the artifacts that this server's programs run from."""
        self.nodes = self.root / "nodes"
        self.state = self.root / "state"
        self.run = self.root / "run"
        self.logs = self.root / "logs"
        self.published = self.root / "published"
        self.outbox = self.root / "outbox"
        self.keys_socket = self.root / "keys.sock"
        """The socket for programs that run as another user and therefore cannot access the `run` directory."""

    def check(self) -> None:
        """Raise `UsageError` if the directory's path is too long for its Unix sockets."""
        for name in SOCKETS:
            self.socket(name)

    def socket(self, name: str) -> str:
        """Return the path of a Unix socket in the server's `run` directory. If the path would be too long, a hash
        replaces the socket's name. Raises `UsageError` if the path is still too long.
        """
        short = f"{hashlib.sha256(name.encode()).hexdigest()[:12]}.sock"
        paths = [str(self.run / file) for file in (f"{name}.sock", short)]
        for path in paths:
            if len(path.encode()) <= limits.UNIX_PATH_BYTES:
                return path
        size = f"{len(paths[-1].encode())} bytes (limit {limits.UNIX_PATH_BYTES})"
        raise errors.UsageError(
            f"the path {self.root} is too long for the Unix sockets in this directory: a socket's path would be {size}",
            hint="pass a shorter path with --dir",
        )


def find_layout(environment: Mapping[str, str], directory: str | None) -> ServerDirectoryLayout:
    """Return the layout of the directory that `--dir` or the environment selects."""
    return ServerDirectoryLayout(read(environment, {"dir": directory}).dir)


def dir_option(directory: str | None) -> str:
    """Return the `--dir` option to append to a suggested command, or an empty string if no directory was given."""
    return "" if directory is None else f" --dir {shlex.quote(directory)}"
