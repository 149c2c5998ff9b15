"""Checks whether a path exists, and raises `OSError` if that is not known.

The methods of `pathlib.Path` with the same names also return False for a missing permission or a failing disk. A
caller would then report that there is no server, or create anew what it merely cannot see.
"""

import errno
import pathlib
import stat

_ABSENT = frozenset({errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.ENAMETOOLONG})


def _read_mode(path: pathlib.Path, *, follow_symlinks: bool = True) -> int | None:
    try:
        return path.stat(follow_symlinks=follow_symlinks).st_mode
    except ValueError:  # no file has a NUL byte in its name
        return None
    except OSError as error:
        if error.errno in _ABSENT:
            return None
        raise


def exists(path: pathlib.Path) -> bool:
    return _read_mode(path) is not None


def is_dir(path: pathlib.Path) -> bool:
    return stat.S_ISDIR(_read_mode(path) or 0)


def is_file(path: pathlib.Path) -> bool:
    return stat.S_ISREG(_read_mode(path) or 0)


def is_symlink(path: pathlib.Path) -> bool:
    return stat.S_ISLNK(_read_mode(path, follow_symlinks=False) or 0)
