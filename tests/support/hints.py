"""Checks that each option in a printed hint belongs to the command that has run, or to one that the output quotes."""

import functools
import re
from collections.abc import Iterable

import click

from tiercast_cli import main

_OPTION = re.compile(r"(?<![\w-])--[a-z][\w-]*")
_HINT = re.compile(r"^ *hint: (.*)", re.MULTILINE)
_CALL = re.compile(r"(?:tiercast |`)(?=([a-z][a-z -]*))")
_APPLY = re.compile(r"\bapply (?:it|the|a)\b")  # as in "apply the document again with --strand"
_OTHER_PROGRAM = re.compile(r"`(?:etcd|etcdctl|systemctl|journalctl|pip|docker|kubectl|consul|git) [^`]*`")


@functools.cache
def _options_of(words: tuple[str, ...]) -> frozenset[str]:
    """Return the options of the command that begins with these words, together with those of its groups."""
    command: click.Command = main.root
    found, context = {"--help"}, click.Context(main.root, info_name="tiercast")
    for word in ("", *words):
        below = command.get_command(context, word) if word and isinstance(command, click.Group) else None
        command = below or command
        found.update(flag for one in command.params for flag in (*one.opts, *one.secondary_opts))
    return frozenset(found)


def foreign_options(words: Iterable[str], output: str) -> list[str]:
    """Return the options that the hints in the `output` of the command `words` recommend, although no command that the
    user could mean accepts them.
    """
    words, text = tuple(words), " ".join(_HINT.findall(output))
    offered = [one for one in _OPTION.findall(text) if one not in words]
    if not offered or _OTHER_PROGRAM.search(output):
        return []
    commands = [words, *(tuple(call.split()[:3]) for call in _CALL.findall(output))]
    commands += [("apply",)] * bool(_APPLY.search(text))
    return [one for one in offered if not any(one in _options_of(command) for command in commands)]


def check(words: Iterable[str], output: str) -> None:
    words = tuple(words)
    foreign = foreign_options(words, output)
    assert not foreign, f"`tiercast {' '.join(words)}` recommends {foreign}, which it does not accept:\n{output}"
