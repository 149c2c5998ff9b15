"""Finds ZooKeeper's jars on this machine, from Debian's package or from the project's own archive."""

import pathlib
import shutil

DEBIAN = pathlib.Path("/usr/share/java/zookeeper.jar")  # its manifest lists its dependencies
_SCRIPT = "zkServer.sh"


def classpath() -> str:
    """Return the class path for `java -cp`, or an empty string if ZooKeeper is not installed."""
    if DEBIAN.is_file():
        return str(DEBIAN)
    libraries = _libraries()
    return f"{libraries}/*" if libraries is not None and any(libraries.glob("zookeeper-*.jar")) else ""


def version() -> str:
    """Return the installed ZooKeeper version, taken from the name of its jar, or an empty string if no jar is
    found.
    """
    libraries = DEBIAN.parent if DEBIAN.is_file() else _libraries()
    result = [] if libraries is None else sorted(libraries.glob("zookeeper-[0-9]*.jar"))
    return result[0].stem if result else ""


def _libraries() -> pathlib.Path | None:
    """Return the `lib` folder of the ZooKeeper distribution whose `zkServer.sh` is on PATH, or None if there is
    none.
    """
    script = shutil.which(_SCRIPT)
    return None if script is None else pathlib.Path(script).resolve().parent.parent / "lib"
