"""Recognises the `{file}` in the check of a role that runs `kv render`, which is no misspelt `{files}`. The module is
pure.
"""

import itertools

FILE = "{file}"


def is_in(command: object) -> bool:
    """Return whether a command is `kv render`, and has `FILE` in its `--check` options and nowhere else."""
    arguments = [str(argument) for argument in command] if isinstance(command, list | tuple) else []
    pairs = list(itertools.pairwise(arguments))
    uses = [before == "--check" or one.startswith("--check=") for before, one in pairs if FILE in one]
    return ("kv", "render") in pairs and bool(uses) and all(uses)
