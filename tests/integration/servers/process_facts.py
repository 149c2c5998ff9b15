"""Reads the command line, the environment and the open files of a process from `/proc`."""

import pathlib


def words(pid, name):
    return tuple(pathlib.Path(f"/proc/{pid}/{name}").read_text(encoding="utf-8").rstrip("\0").split("\0"))


def descriptors(pid):
    try:
        return {path.name: str(path.readlink()) for path in pathlib.Path(f"/proc/{pid}/fd").iterdir()}
    except FileNotFoundError:
        return {}
