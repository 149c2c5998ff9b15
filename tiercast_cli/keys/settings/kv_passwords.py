"""Keeps the passwords of a file out of the keys that `tiercast kv apply` writes, and stores them as secrets.

Invariants:

- No value of a secret becomes part of a plan, so nothing can print it or send it as a key.
- A secret is stored before the marker that declares it, so no reader looks for a missing one.
"""

import contextlib
import functools
import shlex
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

from tiercast import errors
from tiercast.api import secrets
from tiercast.common import key_names, key_secrets, key_tree, wording
from tiercast.connection import api_client
from tiercast_cli.console import exits, session
from tiercast_cli.console.output import findings
from tiercast_cli.keys import kv_requests
from tiercast_cli.keys.settings import kv_changes, kv_file, kv_stages, settings_keys
from tiercast_cli.secrets import password_choice, password_entries
lazy from tiercast_cli.secrets import secret_rollout

_APPLY = f"{api_client.ADMIN}/secrets/apply"
_Sections = Mapping[str, Mapping[str, str]]


@contextlib.contextmanager
def hiding_lines() -> Iterator[None]:
    """Keep the errors about a file from quoting a line that seems to have a password."""
    try:
        yield
    except findings.InvalidError as error:
        for name, text in list(error.texts.items()):
            lines = dict(enumerate(text.split("\n"), 1))
            quoted = (lines.get(one.line, "") for one in error.findings if one.file == name)
            if password_entries.has_private_key(text) or any(map(password_entries.has_password_in_line, quoted)):
                del error.texts[name]
        raise


class Passwords:
    """The passwords of one command. For each plan, call `separate` and then `add_to_plan`."""

    def __init__(
        self, console: session.Session, folder: str, answer: password_choice.Answer, review: kv_changes.Review
    ) -> None:
        self._console, self._folder, self._answer, self._review = console, folder, answer, review
        self._values: dict[str, str] = {}
        """The entries of the files that are secrets."""
        self._codes: dict[str, str] = {}
        self._before: dict[str, str] = {}
        """The answers that the folder remembers."""
        self._moved: list[bytes] = []
        self._stored: tuple[api_client.Answer, secrets.FolderApplied] | None = None

    def separate(
        self, plan: kv_changes.Plan, stored: kv_changes.Stored, root: settings_keys.Node, wanted: kv_file.Keys
    ) -> kv_file.Keys:
        """Return the keys without the secrets, and let the plan delete the keys that become secrets. Raises
        `PasswordError` if the user has not chosen, and cannot be asked.
        """
        prefix = self._folder
        texts = {one.key.removeprefix(prefix): one.value for one in stored.items.values() if not one.encoding}
        self._before, self._codes = key_secrets.read(texts), wanted.codes
        folder = password_choice.Folder(
            texts, self._before, kv_file.index_schemas(prefix, plan.schemas.resulting.stored)
        )
        while (division := password_choice.divide(root, wanted.texts, folder, self._answer)).undecided:
            self._ask(division)
        self._values = {name: text for name, text in wanted.texts.items() if name in division.secrets}
        if self._values and prefix == key_names.ROOT:
            raise errors.UsageError("secrets need a folder with a name", hint="give a PREFIX such as shop/")
        self._moved = [key for key in map(self._to_key, self._values) if key in stored.items]
        plan.changes += [kv_changes.KeyChange(key, stored.items[key], None) for key in self._moved]
        plan.masked = functools.partial(self._is_masked, texts)
        kept = {name: text for name, text in wanted.texts.items() if name not in self._values}
        return wanted._replace(texts=kept, codes={name: one for name, one in wanted.codes.items() if name in kept})

    @property
    def has_secrets(self) -> bool:
        return bool(self._values or self._list_declared())

    def _ask(self, division: password_choice.Division) -> None:
        if self._review.yes or not self._console.terminal:
            raise password_choice.unanswered_error(division)
        self._console.message(password_choice.describe_question(division))
        if self._console.confirmed("store them as the folder's secrets?"):
            self._answer.secrets.update(division.undecided)
        elif self._console.confirmed("store them as keys, which every viewer can read?"):
            self._answer.plain.update(division.undecided)
        else:
            raise password_choice.unanswered_error(division)

    def _list_plain(self) -> set[str]:
        remembered = {name for name, codes in self._before.items() if codes.endswith(key_secrets.PLAIN)}
        return (remembered | self._answer.plain) - self._values.keys()

    def _is_masked(self, stored: Mapping[str, str], key: bytes) -> bool:
        """A password that the folder has had must not appear when it is replaced or deleted."""
        name = key.decode(errors="replace").removeprefix(self._folder)
        is_suspect = name in stored and password_entries.has_password_in_text(name, stored[name])
        return name in self._values or (is_suspect and name not in self._list_plain())

    def check_sections(self, sections: _Sections, stored: _Sections) -> None:
        """Raise `PasswordError` if the values by site have a password, and `UsageError` if --plain names no entry."""
        secret_names = {*self._values, *self._list_kept()}
        password_choice.check_sections(sections, stored, secret_names, self._list_plain())
        if unknown := self._answer.plain.difference(self._codes, *sections.values()):
            raise errors.UsageError(
                f"--plain names no entry of the files: {password_choice.list_names(unknown)}",
                hint="give the name without PREFIX, as in --plain db/password",
            )

    def _list_kept(self) -> list[str]:
        """Return the folder's secrets that the files do not mention."""
        return sorted(self._list_declared() - self._codes.keys())

    def add_to_plan(self, plan: kv_changes.Plan, stored: kv_changes.Stored, *, prune: bool) -> list[str]:
        """Add the changes of secrets to a plan that has all its changes of keys, and return the folder's markers."""
        deleted = {one.key.decode(errors="replace").removeprefix(self._folder) for one in plan.changes if not one.new}
        plain = self._list_plain() - (deleted - self._codes.keys())
        after = {name: self._codes.get(name, self._before.get(name, "")[:-1]) + key_secrets.PLAIN for name in plain}
        after |= {name: self._codes[name] + key_secrets.SECRET for name in self._values}
        after |= {name: self._before[name] for name in self._list_kept() if not prune}
        after |= {name: self._before[name] for name in self._list_placeholders() if name in self._list_declared()}
        declared = {name for name, codes in after.items() if codes.endswith(key_secrets.SECRET)}
        added, removed = sorted(declared - self._list_declared()), sorted(self._list_declared() - declared)
        plan.secrets += [kv_changes.SecretChange("create", self._to_key(name)) for name in added]
        plan.secrets += [kv_changes.SecretChange("delete", self._to_key(name)) for name in removed]
        self._compare_values(plan, added)
        written = {one.key for one in plan.changes}
        for name in sorted(plain - self._before.keys()):
            if self._to_key(name) not in written and self._to_key(name) in stored.items:
                plan.retyped.append(f"~ type of {kv_changes.format_key(self._to_key(name))}: a plain key by choice")
        plan.notes += self._describe(added, removed, prune=prune)
        plan.rewritten += self._choose_rewrites(plan, stored, (*added, *removed))
        markers = key_secrets.to_markers({self._folder + name: codes for name, codes in after.items()})
        if lost := after.keys() - {name.removeprefix(self._folder) for name in key_secrets.read(markers)}:
            raise errors.TooLargeError(f"these names are too long: {password_choice.list_names(lost)}")
        return markers

    def _list_declared(self) -> set[str]:
        return {name for name, codes in self._before.items() if codes.endswith(key_secrets.SECRET)}

    def _list_placeholders(self) -> list[str]:
        return [name for name, text in self._values.items() if text == key_secrets.PLACEHOLDER]

    def _to_key(self, name: str) -> bytes:
        return (self._folder + name).encode()

    def _choose_rewrites(self, plan: kv_changes.Plan, stored: kv_changes.Stored, names: Sequence[str]) -> list[bytes]:
        """Return a key beside each added or removed secret, whose write makes the programs answer."""
        lasting = [key for key, item in stored.items.items() if not (item.lease or key.endswith(b"/"))] if names else []
        changed, found = [one.key for one in plan.changes], []
        for name in names:
            for folder in (*sorted(key_tree.folders([name]), key=len, reverse=True), ""):
                start = self._to_key(folder and f"{folder}/")
                if any(key.startswith(start) for key in changed):
                    break
                if key := next((key for key in lasting if key.startswith(start)), None):
                    found.append(key)
                    break
        return found

    def _describe(self, added: Sequence[str], removed: Sequence[str], *, prune: bool) -> list[str]:
        notes, prefix = [], key_secrets.to_secret_name(self._folder)
        if added:
            notes.append(
                f"note: to get the secrets, a program's token needs the scope reveal:{prefix}, and a role must list "
                "them in its parameter `secrets`"
            )
        if removed:
            notes.append("note: a secret that leaves the folder keeps its value until `tiercast secret rm` removes it")
        if not prune and (kept := self._list_kept()):
            count, names = wording.count(len(kept), "secret"), password_choice.list_names(kept)
            notes.append(f"the file lacks {count}, which only --prune would remove from the folder: {names}")
        return notes

    # --- the coordinator ----------------------------------------------------------------------------------------------

    def _compare_values(self, plan: kv_changes.Plan, added: Sequence[str]) -> None:
        """Add the rotations to a plan. Only the coordinator knows whether a value has changed."""
        names = [name for name in self._values if name in added or name not in self._list_placeholders()]
        if not names:
            return
        request = {
            "folder": self._folder,
            "names": [key_secrets.to_secret_name(self._folder + name) for name in names],
            "values": [None if name in self._list_placeholders() else self._values[name].encode() for name in names],
            "new_entries": [self._folder + name for name in added],
            **({"urgent": True} if self._review.writer.urgent else {}),
        }
        try:
            found = self._send(request | {"dry_run": True})[1]
        except errors.TiercastError as error:
            if api_client.code_of(error) != errors.NotAllowedError.code:
                raise
            if not self._review.dry_run or self._review.detailed_exitcode:
                scope = f"secrets:{key_secrets.to_secret_name(self._folder)}:rw"
                raise errors.NotAllowedError(
                    f"cannot compare or store the folder's secrets: {error.message}",
                    hint=f"use a token that also has the scope {scope}, or write {key_secrets.PLACEHOLDER} for each "
                    "password that stays as it is",
                ) from None
            plan.notes.append(f"warning: it is not known whether the secrets would change: {error.message}")
            return
        for name, row in zip(names, found.secrets, strict=True):
            if row.version != row.previous:
                plan.store_secrets = functools.partial(self._store, request)
                plan.secrets += [kv_changes.SecretChange("update", self._to_key(name))] * (name not in added)
            if row.restores:
                plan.undone.append(
                    f"the secret {row.name} would get an earlier value again, which {row.author} replaced"
                )
            elif row.author and name in added:
                plan.undone.append(f"the secret {row.name}, which {row.author} has set, would get another value")

    def _send(self, request: Mapping[str, Any]) -> tuple[api_client.Answer, secrets.FolderApplied]:
        """Repeat the request until the coordinator knows the folder's readers."""
        console, body, deadline = self._console, dict(request), None
        while True:
            try:
                answer = console.post(_APPLY, body)
            except errors.TiercastError as error:
                if api_client.code_of(error) == errors.NotFoundError.code:
                    hint = "upgrade the coordinator to 0.14.0, or keep the entries as keys with --plain NAME"
                    raise errors.RefusedError("the coordinator cannot store a folder's secrets", hint=hint) from None
                raise
            if not (found := answer.as_(secrets.FolderApplied)).is_collecting:
                return answer, found
            if self._review.writer.urgent or self._review.dry_run:
                console.message("warning: after a restart or failover, not all readers of the folder are known yet")
                body["new_entries"] = []
            elif deadline is None:
                deadline = console.clock.monotonic() + (self._review.writer.wait or kv_requests.Wait()).timeout_s
                console.message("waiting for the programs to report after a restart or failover")
            elif console.clock.monotonic() >= deadline:
                raise errors.TimedOutError("nothing was written, because the list of programs is still incomplete")
            else:
                console.sleep(kv_stages.POLL_S)

    def _store(self, request: Mapping[str, Any]) -> None:
        self._stored = _, found = self._send(request)
        for row in found.secrets:
            if row.version != row.previous:
                self._console.message(f"the secret {row.name} now has version {row.version}")

    def write(self, review_and_write: Callable[[], int]) -> int:
        """Carry out a plan, then wait for the programs to take the stored secrets, and return the exit code."""
        try:
            code = review_and_write()
        except errors.TiercastError:
            self._note_failure()
            raise
        has_failed = code not in {exits.Exit.OK, exits.Exit.CHANGES}
        if self._moved and not (has_failed or self._review.dry_run):
            keys = " ".join(shlex.quote(kv_changes.format_key(key)) for key in self._moved)
            self._console.message(
                f"warning: the history has the earlier values; remove them with `tiercast kv purge-history {keys}`"
            )
        if self._stored is None:
            return code
        if has_failed:
            self._note_failure()
        wait = self._review.writer.wait
        if has_failed or wait is None:
            return code
        return secret_rollout.follow(self._console, *self._stored, wait) or code

    def _note_failure(self) -> None:
        if self._stored is not None:
            self._console.message("warning: the secrets keep their new values, whatever has become of the keys")
