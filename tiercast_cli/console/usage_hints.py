"""Suggests what to type instead of a mistyped command line.

The suggestions cover misspellings, and the commands and options that users know from kubectl, nomad and etcdctl.
This module never runs a command.
"""

import difflib
import itertools
import re
import shlex
from collections.abc import Iterator, Sequence

import click

_GROUPS = ("server", "admin", "token", "store", "context", "domains", "kv")
"""The command groups that are searched for a subcommand with the name of an unknown command."""
_ELSEWHERE = {
    "undo": "rollback",
    "revert": "rollback",
    "users": "admin list",
    "members": "store status",
    "kv list": "kv get --prefix",
    "kv ls": "kv get --prefix",
    "kv rm": "kv del",
    "kv delete": "kv del",
    "ps": "roles",
    "topology": "status -o tree",
    "failover": "switchover",
    **dict.fromkeys(("get pods", "get pod", "get po", "get deployments"), "roles"),
    **dict.fromkeys(("get nodes", "get node", "get no"), "servers"),
    "job run": "apply",
    "job stop": "edit",
    "node status": "servers",
    "member list": "store status",
    "endpoint health": "status",
    "endpoint status": "store status",
    "config view": "context list",
    "config get-contexts": "context list",
    "config current-context": "context list",
    "config use-context": "context use",
    "context show": "context list",
    "delete server": "server expel",
    "delete node": "server expel",
}
"""Commands of other tools, and the Tiercast command that does the same."""
_BY_DOCUMENT = {
    **dict.fromkeys(
        ("drain", "cordon", "evacuate"),
        "to empty a server, move its roles to another server in the document with `{0} edit`; while the server is "
        "offline, use `{0} maintenance SERVER --until 2h`",
    ),
    **dict.fromkeys(
        ("delete", "remove", "destroy", "rm"), "to remove something, delete it from the document: {0} edit"
    ),
    **dict.fromkeys(("start", "stop"), "to start or stop a role, set `enabled` in the document: {0} edit"),
    **dict.fromkeys(("create", "run", "deploy"), "to run a program, add a role to the document: {0} apply FILE"),
    "scale": "each instance is a role, so add or remove roles in the document: {0} edit",
}
"""Commands of other tools whose equivalent in Tiercast is to edit the document. `{0}` stands for the program's
name.
"""
_OPTIONS_ELSEWHERE = {
    "-n": ("--tail", "--site"),
    "--lines": ("--tail",),
    "--namespace": ("--site",),
    "--node": ("--on",),
    "--auto-approve": ("--yes",),
    "--force": ("--yes",),
    "--endpoints": ("--server",),
}
"""Options of other tools, and their possible equivalents in Tiercast."""
_OPTION_OF = {
    "rollback": "--to",
    "servers": "--site",
    "nodes": "--on",
    "roles": "--on",
    "events": "--on",
    "history": "--on",
    "token create": "--server",
    "domains export": "-o",
}
"""Maps each command that takes no arguments to the option that the user probably meant when passing an argument
anyway.
"""
_ON_THIS_MACHINE = frozenset({"server", "store", "watch"})
_OF_A_SERVER = re.compile(
    r"((?:tiercast |`)(?:server (?:init|join|run|stop|status|retry|clean|refresh|leave)|store status))\b(?! --)"
)
"""Matches a command in a hint that acts on the local server but has no `--dir`."""
_LISTS = frozenset({"sites", "servers", "nodes", "roles", "events", "history", "audit", "freeze"})
_LISTING_WORDS = frozenset({"list", "ls", "get", "show", "status"})
"""Subcommands that users may add out of habit to a Tiercast command that already prints a list."""
_KINDS = frozenset({"role", "roles", "server", "servers", "revision"})
_EXTRA = re.compile(r"unexpected extra arguments? \((\S+?)[ )]")
_FILE_OPTIONS = frozenset({"-f", "--file", "--filename"})


def command(error: click.NoSuchCommand, root: click.Group, path: str, arguments: Sequence[str]) -> str:
    """Return a hint for an unknown command, or an empty string if no command is similar or equivalent."""
    word, top = error.command_name, click.Context(root, info_name=root.name)
    own = path.removeprefix(root.name or "").strip()
    following = _argument_after(arguments, word)
    if word == "help" and following:
        return f"{root.name} {own and f'{own} '}{following} --help"
    other = _ELSEWHERE.get(f"{own} {word}".strip()) or _ELSEWHERE.get(f"{word} {following}") or _ELSEWHERE.get(word)
    if other:
        return _did_you_mean(f"{root.name} {other}")
    if not own and word in _BY_DOCUMENT and (following or word not in {"start", "stop"}):
        return _BY_DOCUMENT[word].format(root.name)
    if own:
        if root.get_command(top, word) is not None:
            return _did_you_mean(f"{root.name} {word}")
        if word in {"list", "ls"} and not error.possibilities and root.get_command(top, f"{own}s"):
            return _did_you_mean(f"{root.name} {own}s")
    elif following and root.get_command(top, following) is not None:
        return _did_you_mean(f"{root.name} {following}")
    else:
        within = list(_find_in_groups(root, top, word))
        if len(within) == 1:
            return _did_you_mean(within[0])
    return _did_you_mean(f"{path} {error.possibilities[0]}") if error.possibilities else ""


def for_unknown_option(error: click.NoSuchOption, root: click.Group, path: str, arguments: Sequence[str]) -> str:
    """Return a hint for an unknown option, or an empty string."""
    name, context = error.option_name, error.ctx
    for equivalent in _OPTIONS_ELSEWHERE.get(_full_option_name(name, arguments), ()):
        if context is not None and any(equivalent in one.opts for one in context.command.params):
            return f"did you mean {equivalent}?"
    if error.possibilities:
        return f"did you mean {error.possibilities[0]}?"
    if context is None:
        return ""
    if context.parent is None:
        top = click.Context(root, info_name=root.name)
        used = next((word for word in arguments if root.get_command(top, word) is not None), "COMMAND")
        return f"put options after the command: {root.name} {used} {name} ..."
    many = next((one for one in context.command.params if isinstance(one, click.Argument) and one.nargs == -1), None)
    if name in _FILE_OPTIONS and many is not None:
        return f"give files as arguments, without {name}: {path} FILE"
    if name[1:].isdecimal():
        return f"put -- before an argument that starts with -: {path} ... -- {name}"
    return ""


def for_unexpected_argument(error: click.UsageError, root: click.Group, path: str, arguments: Sequence[str]) -> str:
    """Return a hint for an unexpected argument, or an empty string."""
    match = _EXTRA.search(error.message)
    if match is None:
        return ""
    word, own = match[1], path.removeprefix(root.name or "").strip()
    if word in _LISTING_WORDS and own in _LISTS:
        return _did_you_mean(path)
    if own in _OPTION_OF:
        return f"did you mean {_OPTION_OF[own]} {word}?"
    kind = next((one for one, after in itertools.pairwise(arguments) if after == word), "")
    return _did_you_mean(f"{path} {word}") if kind in _KINDS else ""


def for_invalid_choice(parameter: click.Parameter | None, value: str) -> str:
    """Return a hint for a value that is not one of a parameter's choices, or an empty string."""
    if parameter is None or not isinstance(parameter.type, click.Choice):
        return ""
    words = [str(one) for one in parameter.type.choices]
    begun = [one for one in words if value and one.startswith(value)]
    near = begun if len(begun) == 1 else difflib.get_close_matches(value, words, 1)
    return f"did you mean {near[0]}?" if near else ""


def given_directory(arguments: Sequence[str]) -> str:
    """Return the value of a command's option `--dir`, or an empty string."""
    words = [word for one in arguments for word in (one.split("=", 1) if one.startswith("--dir=") else [one])]
    return _argument_after(words, "--dir") if "--dir" in words else ""


def add_dir_option(hint: str, arguments: Sequence[str]) -> str:
    """If the user ran the command with `--dir`, add the same `--dir` to each command that a hint suggests. The
    suggested commands then act on the same local server.
    """
    if not arguments or arguments[0] not in _ON_THIS_MACHINE or "machine" in hint:
        return hint
    if not (directory := given_directory(arguments)):
        return hint
    return _OF_A_SERVER.sub(lambda match: f"{match[1]} --dir {shlex.quote(directory)}", hint)


def _did_you_mean(words: str) -> str:
    return f"did you mean `{words}`?"


def _full_option_name(name: str, arguments: Sequence[str]) -> str:
    """Return the full name of an unknown option that was typed with a single dash. For example, click reports
    `-auto-approve` as `-a`, and this function returns `--auto-approve`.
    """
    written = (f"-{one}" for one in arguments if one.startswith(name) and one[:2] != "--")
    return next((one for one in written if one in _OPTIONS_ELSEWHERE), name)


def _argument_after(arguments: Sequence[str], word: str) -> str:
    """Return the argument that follows `word`, or an empty string if there is none or it is an option."""
    place = arguments.index(word) + 1 if word in arguments else len(arguments)
    following = arguments[place] if place < len(arguments) else ""
    return "" if following.startswith("-") else following


def _find_in_groups(root: click.Group, top: click.Context, word: str) -> Iterator[str]:
    for name in _GROUPS:
        group = root.get_command(top, name)
        if isinstance(group, click.Group) and word in group.list_commands(top):
            yield f"{root.name} {name} {word}"
