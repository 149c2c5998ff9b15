"""Commands and pages agree: every command and option stands in docs/reference/commands.md, and no page names one that
does not exist.

The page below its line of `MARK` is what the commands say of themselves. After a change that is meant:
`TIERCAST_REWRITE_GOLDEN=1 pytest tests/tidy/test_commands_are_written.py`, then read the difference.
"""

import collections
import functools
import os
import pathlib
import re
import shlex
from collections.abc import Iterator

import click
import pytest

from tests.support.command_tree import commands, flags, options, wrong_with
from tests.tidy import tree
from tiercast_cli import main

PAGE = tree.ROOT / "docs" / "reference" / "commands.md"
MARK = "<!-- from here on: what the commands say of themselves -->\n"
BENCH = "bench"
"""Documented on a separate page, by name."""
SHARED = {"--server", "--context", "--output", "--help"}
"""Documented once, at the top of the page, where they mean the same everywhere."""
COMMON_USES = 4
"""An option that this many commands define identically is described at the end of the page, and any other
option where it first occurs."""
GROUP_OPTIONS = {"server": "--dir", "store": "--dir"}
"""The common option that nearly every command of a group accepts. Only the group's entry lists it."""
RULES = {
    "exec": "fleet.md#commands-copies-and-forwarded-ports",
    "kv lock": "kv.md#locks",
    "kv render": "render.md",
    "run": "jobs.md#requested-runs",
    "server init": "servers.md#what-server-init-creates",
    "store upgrade": "../compatibility.md#store-levels",
}
"""The page that states everything in a command's help. The entry has only the summary and a link to that page."""
GUIDES = {
    "admin pods": "../reference/pod-login.md",
    "artifact": "artifacts.md",
    "backup": "recovery.md#create-a-backup",
    "bundle": "fleet.md#update-an-offline-site",
    "compile": "branches.md#describe-the-chain",
    "cp": "fleet.md#copy-a-file",
    "describe": "troubleshooting.md",
    "domains": "users.md#domains",
    "exec": "fleet.md#run-a-command",
    "explain": "branches.md#describe-the-chain",
    "fmt": "branches.md#convert-an-existing-system",
    "freeze": "changes.md#freeze-changes",
    "jobs": "jobs.md#see-the-results",
    "kv send": "outbox.md#write-on-a-server",
    "kv take": "outbox.md#read-and-take-at-the-head-office",
    "login": "users.md#log-in-and-out",
    "logs": "fleet.md#read-logs",
    "maintenance": "changes.md#put-a-server-into-maintenance",
    "migration": "migrations.md#control-a-migration",
    "notify": "monitoring.md#notifications",
    "restart": "fleet.md#restart-programs",
    "rollout": "rollouts.md#control-a-rollout",
    "run": "jobs.md#run-a-job-now",
    "secret": "secrets.md",
    "services": "service-discovery.md",
    "show": "changes.md",
    "sso": "users.md#single-sign-on",
    "switchover": "standbys.md#switch-over-for-maintenance",
    "thaw": "changes.md#freeze-changes",
    "token": "install.md#add-a-server",
    "upgrade": "upgrade.md",
    "validate": "changes.md",
    "web": "web-ui.md",
}
"""The guide that shows a command, or all commands of a group, in use. The entry links to it instead of
giving examples.
"""
FENCE = re.compile(r"^ *```\w*\n(.*?)^ *```", re.MULTILINE | re.DOTALL)
INLINE = re.compile(r"`([^`\n]+)`")
CALL = re.compile(r"(?:^\s*|\$ |\$\(|; ?|\.venv/bin/)tiercast ([a-z][^#|;&)`]*)")
WHOLE_CALL = re.compile(r"""(?:^\s*|\$ |\$\(|[;|] ?|\.venv/bin/)tiercast ((?:[^#|;&)'"]|'[^']*'|"[^"]*")+)""")
PLACEHOLDER = re.compile(r"<\w[\w ]*>|\$[A-Z_]+")
REDIRECTION = re.compile(r" \d?[<>]+ ?\S+$")


def _context(command: click.Command) -> click.Context:
    return click.Context(command, help_option_names=["-h", "--help"])  # click keeps these names with the command


def described_options(command: click.Command) -> Iterator[tuple[str, str]]:
    """Yield the long flag of each option, and its line on the page."""
    for one in () if isinstance(command, click.Group) else options(command):
        if not (set(one.opts) & SHARED and (one.help or "") in _SHARED_HELP):
            record = one.get_help_record(_context(command))
            assert record is not None, (command.name, one.name)
            yield (
                max(one.opts, key=len),
                f"- `{record[0]}`: {' '.join(record[1].split()) or 'Output format.'}",
            )


@functools.cache
def common_options() -> dict[str, str]:
    """Return the line of each common option by its flag. If a flag has several meanings, only the most frequent one
    is common, so that the flag identifies one line.
    """
    uses = collections.Counter(
        option for words, command in commands() if words[0] != BENCH for option in described_options(command)
    )
    return dict(option for option, count in reversed(uses.most_common()) if count >= COMMON_USES)


def link_to(words: tuple[str, ...]) -> str:
    return f"[`{' '.join(words)}`](#tiercast-{'-'.join(words)})"


def is_group_option(words: tuple[str, ...], flag: str, line: str) -> bool:
    return GROUP_OPTIONS.get(words[0]) == flag and common_options()[flag] == line


def group_option_note(group: str) -> str:
    """Return the sentence that says which commands of a group accept the group's option."""
    flag = GROUP_OPTIONS[group]
    exceptions = [
        f"`{words[1]}`"
        for words, command in commands()
        if words[0] == group and words[1:] and flag not in flags(command)
    ]
    listed = f" except {', '.join(exceptions[:-1])} and {exceptions[-1]}" if exceptions else ""
    return f"The option [`{flag}`](#common-options) is available in all `{group}` commands{listed}."


def description(words: tuple[str, ...], command: click.Command) -> str:
    """Return the command's help, with links in place of what other pages say."""
    name, text, links = " ".join(words), _text(command), []
    if name in RULES:
        text = text.partition("\n\n")[0]
        links.append(f"the [details]({RULES[name]})")
    if name in GUIDES:
        links.append(f"the [examples](../how-to/{GUIDES[name]})")
    if name in GROUP_OPTIONS:
        text += f" {group_option_note(name)}"
    return f"{text} See {' and '.join(links)}." if links else text


def help_examples(command: click.Command) -> list[str]:
    return [line.strip() for line in (command.epilog or "").splitlines()[2:]]


def option_lines(words: tuple[str, ...], command: click.Command, links: dict[str, str]) -> list[str]:
    """Describe the options that the page has not described yet, and link to the others.

    `links` maps the line of each described option to the link that leads to it, and receives the new options.
    """
    lines, linked = [], collections.defaultdict(list)
    for flag, line in described_options(command):
        if is_group_option(words, flag, line):
            continue
        if line in links:
            linked[links[line]].append(f"`{flag}`")
        else:
            links[line] = f"As for {link_to(words)}"
            lines.append(line)
    return lines + [f"- {link}: {', '.join(names)}" for link, names in linked.items()]


def entry(words: tuple[str, ...], command: click.Command, links: dict[str, str]) -> str:
    """Return the section of one command. A usage line or an example that only repeats the heading is omitted."""
    path = " ".join(("tiercast", *words))
    if isinstance(command, click.Group):
        return f"### {path}\n\n{description(words, command)}\n"
    original = next(other for other, one in commands() if one is command)
    if original != words:
        return f"### {path}\n\nThis command is an alias of {link_to(original)}.\n"
    taken = " ".join(piece for piece in command.collect_usage_pieces(_context(command)) if piece != "[OPTIONS]")
    has_guide = words[0] in GUIDES or " ".join(words) in GUIDES
    examples = [] if has_guide else [line for line in help_examples(command) if line != path]
    parts = (
        f"### {path}",
        taken and f"`{path} {taken}`",
        description(words, command),
        "\n".join(option_lines(words, command, links)),
        "\n".join(("```", *examples, "```")) if examples else "",
    )
    return "\n\n".join(part for part in parts if part) + "\n"


_SHARED_HELP = {
    "Connect to the system at this address (TIERCAST_SERVER).",
    "Use this context; see `tiercast context list`.",
    "Output format.",
}


def _text(command: click.Command) -> str:
    paragraphs = (command.help or "").split("\n\n")
    return "\n\n".join(" ".join(one.split()) for one in paragraphs)


def render_commands() -> str:
    reported, common = "", common_options()
    links = dict.fromkeys(common.values(), "[Common options](#common-options)")
    for section in main.SECTIONS:
        names = [name for name, listed in main.COMMANDS.items() if listed.section == section and name != BENCH]
        own = [entry(words, command, links) for words, command in commands() if words[0] in names]
        reported += "".join(f"\n{one}" for one in (f"## {main.SECTIONS[section]}\n", *own) if own)
    heading = "\n## Common options\n\nA command accepts these options if its entry or its group lists them.\n\n"
    return reported + heading + "".join(f"{line}\n" for _, line in sorted(common.items()))


def pages() -> list[pathlib.Path]:
    return [path for path in tree.text_files() if path.suffix == ".md"]


def called(page: pathlib.Path) -> Iterator[str]:
    """What stands behind `tiercast` in code, a line that goes on joined to the next."""
    text = page.read_text(encoding="utf-8").replace("\\\n", " ")
    for block in (*FENCE.findall(text), *INLINE.findall(FENCE.sub("", text))):
        for line in block.splitlines():
            yield from (match.strip() for match in CALL.findall(line.partition("  #")[0]))


def typed_lines(page: pathlib.Path) -> Iterator[list[str]]:
    """Yield the arguments of each complete `tiercast` command line in a code block, without redirections."""
    for block in FENCE.findall(page.read_text(encoding="utf-8").replace("\\\n", " ")):
        if "──►" in block:  # a diagram
            continue
        for line in block.splitlines():
            yield from typed_arguments(line)


def typed_arguments(line: str) -> Iterator[list[str]]:
    for call in WHOLE_CALL.findall(line.partition("  #")[0]):
        filled_in = PLACEHOLDER.sub("1", call.strip())
        yield shlex.split(REDIRECTION.sub("", filled_in))


def parse_error(words: list[str]) -> str:
    """Return the error with which the CLI rejects these arguments before it runs the command, or an empty string."""
    command: click.Command = main.root
    context = click.Context(command, info_name="tiercast", help_option_names=["-h", "--help"])
    while words and isinstance(command, click.Group) and (below := command.get_command(context, words[0])):
        command, words = below, words[1:]
    if {"-h", "--help"} & set(words):
        return ""
    try:
        command.make_context(command.name, words, parent=context).close()
    except click.UsageError as error:
        about_a_file = isinstance(getattr(getattr(error, "param", None), "type", None), click.Path | click.File)
        return "" if about_a_file and not isinstance(error, click.MissingParameter) else error.format_message()
    return ""


def test_the_page_of_commands_is_what_the_commands_say() -> None:
    head, mark, written = PAGE.read_text(encoding="utf-8").partition(MARK)
    assert mark
    reported = render_commands()
    if os.environ.get("TIERCAST_REWRITE_GOLDEN"):
        PAGE.write_text(head + MARK + reported, encoding="utf-8")
        return
    assert written == reported, "rewrite it: see the top of this file"


def test_every_measurement_stands_in_the_page_of_measuring() -> None:
    page = (tree.ROOT / "bench" / "README.md").read_text(encoding="utf-8")
    measured = [words[1] for words, _ in commands() if words[0] == BENCH and len(words) > 1]
    assert [name for name in measured if not re.search(rf"(?<![\w-]){name}(?![\w-])", page)] == []


def test_every_command_and_option_says_what_it_is_for() -> None:
    silent = [" ".join(words) for words, command in commands() if not (command.help or "").strip()]
    silent += [
        f"{' '.join(words)} {one.opts[0]}"
        for words, command in commands()
        for one in options(command)
        if words[0] != BENCH and not one.help and set(one.opts) != {"-o"}
    ]
    assert silent == []


def test_no_page_names_a_command_or_an_option_that_does_not_exist() -> None:
    known = dict(commands())
    wrong = [
        f"{tree.place(page)}: {reported}"
        for page in pages()
        for call in called(page)
        if (reported := wrong_with(call, known))
    ]
    assert wrong == []


def test_the_cli_parses_every_command_line_in_a_code_block() -> None:
    lines = [(page, words) for page in pages() for words in typed_lines(page)]
    assert len(lines) > 300
    assert [(tree.place(page), words, error) for page, words in lines if (error := parse_error(words))] == []


def test_the_cli_parses_every_example_in_its_help() -> None:
    examples = [example for _, command in commands() for example in help_examples(command)]
    lines = [words for example in examples for words in typed_arguments(example)]
    assert len(lines) > 150
    assert [(words, error) for words in lines if (error := parse_error(words))] == []


def test_the_tables_of_links_name_only_commands_that_exist() -> None:
    assert {*GROUP_OPTIONS, *RULES, *GUIDES} <= {" ".join(words) for words, _ in commands()}


@pytest.mark.parametrize("line", ["describe", "status -o yml", "apply x.yaml --timeout soon", "whoami ada"])
def test_a_wrong_argument_in_a_page_would_be_found(line) -> None:
    assert parse_error(line.split())


def test_what_stands_in_a_block_can_be_typed_as_it_is() -> None:
    """A shell takes the brackets of `[--site north]` for a part of the words."""
    optional = re.compile(r"^[^#\n]*tiercast [^#\n]*\[-.*$", re.MULTILINE)
    wrong = [
        f"{tree.place(page)}: {line}"
        for page in pages()
        for block in FENCE.findall(page.read_text(encoding="utf-8"))
        for line in optional.findall(block)
    ]
    assert wrong == []


def test_what_is_wrong_in_a_page_would_be_found() -> None:
    known = dict(commands())
    assert wrong_with("aply x.yaml", known)
    assert wrong_with("server strat", known)
    assert wrong_with("status --not-convergd", known)
    assert not wrong_with("apply site.yaml -m why --wait all", known)
