"""The settings with which the server agent starts a worker process. They are passed in a file with mode 0600 in
the worker process's directory.
"""

import pathlib

import msgspec

from tiercast.common import atomic_file
from tiercast_core import names

HAD_ADDRESS = "had-address"
"""An empty file in the folder of a worker process. It exists once the machine has had the address of that process."""
FILE = "node.json"


class Spec(msgspec.Struct, frozen=True):
    """The start-up settings of one worker process. All paths are absolute."""

    cluster: names.ClusterId
    server: names.ServerName
    node: names.NodeName
    boot: int
    """A counter that increases with every start of any worker process on this server."""
    trust: bytes
    """The signed list of keys that the server trusts."""
    socket: str
    """The socket on which the worker process connects to the server agent."""
    server_directory: str
    node_directory: str
    version: names.Version
    """The version that the server had accepted when the worker process was started."""
    given_up: str
    """The reason to start with the last good parameters instead of those of `version`, or an empty string."""
    window: str = ""
    """The socket on which programs can watch the server's configuration."""
    resumes: bool = False
    """Whether the process was dormant, and its roles were ready with the parameters of `version`."""


def write(spec: Spec) -> pathlib.Path:
    """Write a worker process's start-up settings to their file atomically, and return the file's path."""
    path = pathlib.Path(spec.node_directory) / FILE
    atomic_file.replace(path.parent, FILE, msgspec.json.encode(spec), durable=False)
    return path


def read(path: str) -> Spec:
    """Read a worker process's start-up settings from the file at `path`. Raises `OSError` if the file cannot be
    read, and `msgspec.DecodeError` if it is malformed.
    """
    return msgspec.json.decode(pathlib.Path(path).read_bytes(), type=Spec)


def is_copied(directory: pathlib.Path) -> bool:
    """Return whether a worker process's folder is a copy of another folder on this machine. The processes and cgroups
    that a copy has on record belong to the original. A folder that was moved is no copy.
    """
    try:
        original = pathlib.Path(read(str(directory / FILE)).node_directory)
        return original != directory and not original.samefile(directory)
    except OSError, msgspec.DecodeError:
        return False
