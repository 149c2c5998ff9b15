"""Keeps a program's settings equal to a folder of keys, through outages and forks.

Invariants:

- The settings are always those of one store revision, at which they were valid. One assignment replaces them, so
  neither a reader nor a fork sees a part of a change. Only a staged change that awaits this process's turn is left out.
- Whenever the settings may otherwise differ from the store, `error` says why, and the reason has been logged.
- The value of a secret is part of no message, and of no file but the cache for secrets.
"""

import contextlib
import functools
import inspect
import logging
import math
import os
import sys
import threading
import time
import weakref
from collections.abc import Callable, Container, Mapping, Sequence
from typing import Any, Generic, NamedTuple, Protocol, Self, TypeVar

import msgspec

from tiercast import errors, transport
from tiercast.api import readers
from tiercast.common import key_names, key_secrets, key_tree, redaction, wording
from tiercast.connection.portable import closable, ownership, runtimes, threads
from tiercast.settings import (
    base_reads,
    base_settings,
    caches,
    callbacks,
    models,
    own_writes,
    reports,
    secret_defaults,
    sources,
    staged_keys,
)

READ_S = 3.0  # the longest wait for the store if other valid settings are at hand
POLL_S = 1.0  # between the reads of a process that cannot keep a thread running
RETRY_S = 5.0  # after a failed read of such a process, and after a rejected watch
ANSWER_S = 0.02  # between the checks of a starting process for the response to its request for a turn
WORKER_S = 1.0  # a forked child that lives this long counts as a worker, even if it has not read the settings

_M = TypeVar("_M")
_M_co = TypeVar("_M_co", covariant=True)
_LOG = logging.getLogger("tiercast")
_started: "weakref.WeakSet[Settings[Any]]" = weakref.WeakSet()


class Converter(Protocol[_M_co]):
    """Gives a folder's keys their meaning. The names are relative to the folder."""

    @property
    def ignores_types(self) -> bool:
        """The field of the same name in a report."""

    def uses(self, name: str) -> bool:
        """Return whether a key has any effect, which may be a rejection."""

    def list_used(self) -> readers.UsedKeys | None:
        """Return at least the keys for which `uses` is true, or None if that may be any."""

    def declares(self, name: str) -> bool:
        """Return whether the program is known to expect a key."""

    def convert(self, texts: Mapping[str, str], secret_names: Container[str] = ()) -> _M_co:
        """Return the settings, or raise a `TiercastError` that says why the keys are invalid."""

    def warnings(self, texts: Mapping[str, str], settings: object) -> Sequence[str]:
        """Return the ways in which the result of `convert` may differ from what its texts were meant to say."""


class Converted(NamedTuple, Generic[_M]):
    """A valid snapshot with its settings."""

    settings: _M
    snapshot: sources.Snapshot


class Rejection(NamedTuple):
    snapshot: sources.Snapshot
    reason: str

    def add_to(self, status: reports.Status) -> reports.Status:
        secrets, used = self.snapshot.secrets, status.secrets
        if secrets.prefix:
            versions = None if used is None else used.versions
            used = readers.SecretsInUse(prefix=secrets.prefix, state=secrets.state, versions=versions)
        keys, rejected = self.snapshot.key_count, self.snapshot.revision
        return status._replace(keys=keys, rejected=rejected, reason=self.reason, postponed="", secrets=used)


class _Process:
    """How one process keeps its settings current."""

    def __init__(
        self,
        client: object,
        source: sources.Source,
        program: str,
        get_status: Callable[[], reports.Status],
        uses: readers.UsedKeys | None,
    ) -> None:
        self.owner, self.lock = ownership.Owner(), threading.RLock()
        self.turn = staged_keys.Turn(source, self.interrupt)
        self.reporter = reports.Reporter(
            client, source.prefix, program, source.send_report and self.turn.send, get_status
        )
        self.reporter.uses = uses
        if isinstance(source, sources.Store):
            if not source.wants_base:
                self.reporter.find_site = functools.partial(base_reads.find_site, os.environ)
            self.reporter.id += readers.TAKES_SECRETS
        self.runtime = runtimes.Limited(runtimes.BLOCKING)
        self.last_call: callbacks.Outcome | None = None
        self.calling_since = math.inf
        """The time of the first change whose confirmation waits for `on_change`."""
        self.excepted_call: callbacks.Outcome | None = None
        """A call for which the process does not wait, because that call may be waiting for the process's write."""
        self.caller: callbacks.Caller | None = None
        """Without the background thread, whoever reads the settings calls `on_change`."""
        self.acknowledging = threading.Lock()
        self.has_thread = False
        self.read_at = -math.inf
        """The time from which a reader first asks the store, which is never if the thread runs."""

    def interrupt(self) -> None:
        """Make the thread end, or else read the folder again."""
        self.runtime.interrupt()


class Settings(closable.Closable, Generic[_M]):
    """The settings in a folder of keys, which a background thread keeps current until `close` is called."""

    _INSTEAD = "pass its `current` for fixed values, or pass the client and call `settings` in that process"
    _TAKES_TURNS = True
    _ALLOW_EMPTY, _BASE_OPTIONS = "allow_empty=True", base_reads.PYTHON_OPTIONS

    def __init__(
        self,
        client: object,
        source: sources.Source,
        converter: Converter[_M],
        cache: str | os.PathLike[str] | None,
        program: str = "",
        *,
        caches_for_outages: bool = True,
    ) -> None:
        """Use `Client.settings` or `Local.settings` instead of this constructor. Without `caches_for_outages`, the
        cache is read only if the keys are invalid at the start.
        """
        self.prefix = source.prefix
        self.error: errors.TiercastError | None = None
        """Why `current` may differ from the store: an outage, a rejected token or an invalid value."""
        self._source, self._converter = source, converter
        if isinstance(source, sources.Store):
            source.uses = converter.uses
        self._caches, self._caches_for_outages = caches.Caches(source, cache), caches_for_outages
        self._callback_error = ""
        self._state: Converted[_M] | None = None
        self._in_use = reports.Status()
        self._rejection: Rejection | None = None
        self._warnings: dict[str, object] = {}
        self._on_change: Callable[[_M], object] | None = None
        self._program, uses = program or reports.program_name(), converter.list_used()
        self._process = ownership.PerProcess(lambda: self._create_process(client, uses))
        self._is_running = False
        super().__init__(client)

    def _create_process(self, client: object, uses: readers.UsedKeys | None) -> _Process:
        process = _Process(client, self._source, self._program, self._get_status, uses)
        process.reporter.ignores_types = self._converter.ignores_types
        return process

    @property
    def current(self) -> _M:
        """The last valid settings. A change replaces the object, so keep it to read several fields of one revision."""
        return self._read_state().settings

    @property
    def revision(self) -> int:
        """The store revision at which `current` was read."""
        return self._read_state().snapshot.revision

    @property
    def _is_open(self) -> bool:
        """A client ends its settings without the warning that it logs for an open watch."""
        return False

    def close(self) -> None:
        """Stop following the keys. `current` keeps its last value."""
        self._is_running = False
        own_writes.followers.discard(self)
        self._process.get().interrupt()
        self._process.get().reporter.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    async def begin(self, runtime: runtimes.Runtime, on_change: Callable[[_M], object] | None = None) -> None:
        """Read the first settings through a runtime, and start to follow them. Raises `TiercastError` if neither the
        store, a replica nor the cache has valid settings, or if the store rejects the request.
        """
        if inspect.iscoroutinefunction(on_change):
            raise errors.UsageError("on_change must be a plain function", hint="an `async def` needs `tiercast.aio`")
        try:
            await self._start(runtime)
        except errors.TiercastError as error:
            self._caches.note_read(error)
            self._process.get().reporter.close(has_failed=isinstance(error, models.InvalidSettingsError))
            raise
        self._on_change, self._is_running = on_change, True
        _started.add(self)
        own_writes.followers.add(self)
        self._start_thread()

    async def _start(self, runtime: runtimes.Runtime) -> None:
        if self._caches_for_outages:
            await self._load_cache(runtime)
        try:
            await self._read(runtime)
        except errors.TiercastError as error:
            is_invalid = isinstance(error, models.InvalidSettingsError)
            kept = await self._read_kept(runtime) if is_invalid else None
            if kept is not None:
                self._on_valid(kept)
                self._state = kept
            elif is_invalid and not self._caches_for_outages:
                await self._load_cache(runtime)
            if self._state is None or not (is_invalid or transport.is_temporary(error)):
                raise
            origin = self._caches.loaded_from if kept is None else "its replicas"
            self._log_error(error, f"starting with the settings of revision {self.revision} from {origin}")
            self._on_current(self._state)

    async def _read_kept(self, runtime: runtimes.Runtime, replica_set: str = "") -> Converted[_M] | None:
        """Return the settings with which the replicas of this program run, if they are known and valid."""
        try:
            snapshot = await self._source.read_kept(runtimes.Limited(runtime, READ_S), self._program, replica_set)
            return None if snapshot is None else self._to_converted(snapshot)
        except (models.InvalidSettingsError, runtimes.Interrupted):
            return None
        except errors.TiercastError as error:
            level = logging.DEBUG if self._rejection is None else logging.WARNING
            _LOG.log(level, "cannot ask for the settings that the replicas keep in %s: %s", self.prefix, error.message)
            return None

    def _resume_after_fork(self) -> None:
        """Follow the keys in a child that may never read `current`, because it is idle or waits for its callback."""

        def resume() -> None:
            if calls_back or not threads.may_use_greenlets():
                self._read_state()
                while self._is_running and threads.may_use_greenlets():
                    time.sleep(RETRY_S)

        calls_back = self._on_change is not None
        if self._is_running and (calls_back or not threads.may_use_greenlets()):
            delay_s = 0.0 if calls_back and not threads.may_use_greenlets() else WORKER_S
            threads.start_after_patch("settings", resume, delay_s, takes_signals=calls_back)

    def _read_state(self) -> Converted[_M]:
        """Return the state. In a process without the thread, such as a new child, first bring the state up to date."""
        if self._is_running and not (process := self._process.get()).has_thread:
            with process.lock:
                if time.monotonic() >= process.read_at:
                    process.read_at = time.monotonic() + READ_S + RETRY_S  # the callback may read the settings too
                    try:
                        runtimes.run(self._read(runtimes.BLOCKING))
                    except errors.TiercastError as error:
                        self._log_error(error)
                    self._start_thread()
        assert self._state is not None
        return self._state

    def keep_up(self, called_before: float) -> None:
        """Only for `own_writes`, which describes the method."""
        self._read_state()
        process = self._process.get()
        with process.acknowledging:
            if not self._is_running or self._state is None or process.calling_since > called_before:
                return
            process.excepted_call = process.last_call
            self._on_current(self._state)
        process.reporter.update()

    def _start_thread(self) -> None:
        process = self._process.get()
        is_outage = self.error is not None and transport.is_temporary(self.error)
        process.read_at = time.monotonic() + (RETRY_S if is_outage else POLL_S)
        if self._is_running:
            process.reporter.update()
        if self._is_running and not threads.are_paused_between_requests():
            calls_back = self._on_change is not None
            process.has_thread = threads.start_optional(
                "settings", lambda: self._follow(process), takes_signals=calls_back
            )
        if process.has_thread:
            process.read_at = math.inf

    async def _read(self, runtime: runtimes.Runtime) -> None:
        """Bring the state up to date for a caller who is waiting."""
        try:
            found = await self._read_source(runtime)
            if found.staged and self._TAKES_TURNS and not self._is_running:
                found = await self._join_staged_change(runtime, found)
        except runtimes.Interrupted:
            raise errors.UnreachableError(f"no answer from {self._source.place}: timed out") from None
        self._accept(found)

    async def _read_source(self, runtime: runtimes.Runtime) -> sources.Snapshot:
        is_first = self._state is None
        self._process.get().turn.note_read()
        runtime = runtime if is_first else runtimes.Limited(runtime, READ_S)
        starting = None if self._is_running else base_reads.Reader(os.environ, self._uses_key, self._BASE_OPTIONS)
        return await self._source.read(runtime, retry=is_first, starting=starting)

    def _uses_key(self, key: str) -> bool:
        return key.startswith(self.prefix) and self._converter.uses(key.removeprefix(self.prefix))

    async def _join_staged_change(self, runtime: runtimes.Runtime, found: sources.Snapshot) -> sources.Snapshot:
        """Ask for a turn at the start. Without one, start as the other processes run, with the earlier keys."""
        assert isinstance(self._source, sources.Store)
        process, deadline = self._process.get(), time.monotonic() + READ_S
        turn = process.turn
        while (wanted := turn.ask(found)) and turn.answered != wanted and time.monotonic() < deadline:
            process.reporter.update()
            while turn.answered != wanted and time.monotonic() < deadline:
                await runtime.sleep(ANSWER_S)
            found = await self._read_source(runtime)
        if wanted:
            try:
                self._state = self._to_converted(
                    await self._source.read_before(runtimes.Limited(runtime, READ_S), wanted)
                )
            except (
                errors.ConflictError,
                models.InvalidSettingsError,
            ):  # the store has forgotten them, or they are wrong
                if self._state is None:
                    turn.skip(found)
        return found

    def _follow(self, process: _Process) -> None:
        """After an outage, all keys are read again, so that `error` is cleared even if no key has changed."""
        is_resuming, process.caller = False, None if self._on_change is None else callbacks.Caller()
        while self._is_running and not process.owner.is_inherited:  # the threads of gevent survive a fork
            try:
                pause_s = transport.PAUSE_S
                try:
                    self._watch(process, is_resuming=is_resuming)
                except sources.OutageError:
                    pass
                except Exception as cause:  # noqa: BLE001 the settings must not stop changing unnoticed
                    error = (
                        cause
                        if isinstance(cause, errors.TiercastError)
                        else errors.TiercastError(redaction.summary(cause))
                    )
                    pause_s = POLL_S if transport.is_temporary(error) else RETRY_S
                    if not process.owner.is_inherited:
                        self._log_error(error)
                is_resuming = True
                runtimes.run(process.runtime.sleep(pause_s))
            except runtimes.Interrupted:
                process.runtime = runtimes.Limited(runtimes.BLOCKING)
        if process.caller:
            process.caller.close()

    def _watch(self, process: _Process, *, is_resuming: bool) -> None:
        process.turn.note_read()
        with contextlib.closing(self._source.follow(process.runtime, process.reporter)) as snapshots:
            for number, snapshot in enumerate(snapshots):
                if not self._is_running or process.owner.is_inherited:
                    return
                try:
                    self._accept(snapshot)
                except models.InvalidSettingsError as error:
                    self._log_error(error)
                (process.reporter.repeat if is_resuming and not number else process.reporter.update)()

    def _accept(self, snapshot: sources.Snapshot) -> None:
        """Make a snapshot the current settings. Raises `InvalidSettingsError` if it is invalid."""
        old = self._state
        if old is not None and self._TAKES_TURNS:
            snapshot = self._process.get().turn.hold_back(old.snapshot.keys, snapshot, self._converter.uses)
        self._caches.note_read(None)
        try:
            new = self._convert_change(old, snapshot)
        except models.InvalidSettingsError as error:
            self._rejection = Rejection(snapshot, error.report)
            if old is not None and not old.snapshot.secrets.has_same_origin(snapshot.secrets):
                rotated = msgspec.structs.replace(old.snapshot, secrets=snapshot.secrets)
                with contextlib.suppress(models.InvalidSettingsError):  # the old password may soon stop working
                    self._on_valid(new := self._convert_change(old, rotated))
                    self._replace_state(new)
            raise
        if old is None or not self._is_running or old.snapshot.texts.keys() != new.snapshot.texts.keys():
            self._warn_of_defaults(new.snapshot.texts, old.snapshot.texts if old and self._is_running else None)
        self._on_valid(new)
        self._rejection, kept = None, new.snapshot.secrets.kept
        if kept:
            self._log_removal(new.snapshot.secrets)
        if snapshot.is_stale:
            stale = errors.UnreachableError("the coordinator has not confirmed this server's keys for over a minute")
            self._log_error(stale, f"using the server's copy, which has revision {snapshot.revision}")
        elif self.error is not None and not kept:
            _LOG.info("the settings in %s are current again", self.prefix)
        self._replace_state(new, clears_error=not snapshot.is_stale and not kept)

    def _convert_change(self, old: Converted[_M] | None, snapshot: sources.Snapshot) -> Converted[_M]:
        """Convert the successor of a snapshot. A running program keeps a removed secret instead of its default."""
        if old is None:
            return self._to_converted(snapshot)
        previous = old.snapshot.secrets
        if old.snapshot.keys == snapshot.keys and previous.has_same_origin(snapshot.secrets):
            return Converted(old.settings, msgspec.structs.replace(snapshot, secrets=previous))
        settings, uses = self._convert(snapshot), self._converter.uses
        texts = {name: text or "" for name, text in snapshot.texts.items() if previous.texts and uses(name)}
        declared = filter(self._converter.declares, previous.texts)  # only a field can have a default
        removed = {name: previous.texts[name] or "" for name in declared if previous.is_named and name not in texts}
        if kept := secret_defaults.replaced(settings, texts, removed, self._converter.convert):
            snapshot = msgspec.structs.replace(snapshot, secrets=snapshot.secrets.keeping(previous, kept))
            settings = self._convert(snapshot)
        return self._reject_defaults(Converted(settings, snapshot))

    def _reject_defaults(self, new: Converted[_M]) -> Converted[_M]:
        """Raise `InvalidSettingsError` if defaults stand in for a whole folder or for a password."""
        source, secrets = self._source, new.snapshot.secrets
        names = [name for name, text in new.snapshot.keys.items() if text != "" or name[-1:] not in {"", "/"}]
        names += key_secrets.list_secrets(new.snapshot.keys)
        has_keys = bool(names) and any(map(self._converter.uses, (*names, *new.snapshot.secret_texts)))
        defaults = list(secret_defaults.find(new.settings)) if source.has_secrets and not source.is_development else []
        if secrets.removed and not (defaults or self._is_running):
            texts = {name: text or "" for name, text in new.snapshot.texts.items() if self._converter.uses(name)}
            removed = [name for name in secrets.removed if name not in texts and self._converter.declares(name)]
            defaults = secret_defaults.find_removed(new.settings, texts, removed, self._converter.convert)
        is_new = source.starts_empty and not (self._state and self._state.snapshot.keys)
        if not (has_keys or is_new or source.allows_empty or (source.is_development and not names)):
            reason = f"the folder has no keys (see {self._ALLOW_EMPTY})"
            hint = f"check the prefix, or give {self._ALLOW_EMPTY} to run without keys"
            if names:
                reason = f"no key has a field in the model: {_listed(sorted(names))} (see {self._ALLOW_EMPTY})"
                hint = f"spell the keys as the fields, or use `BaseSettings`, which ignores the case; or {hint}"
        elif defaults:
            reason = f"a default would replace a missing secret ({_listed([secrets.prefix + one for one in defaults])})"
            hint = "set the secret with `tiercast secret put`, or give the field the default None"
        else:
            return new
        raise models.InvalidSettingsError(f"invalid settings in {self.prefix}: {reason}", hint=hint, report=reason)

    def _log_removal(self, secrets: sources.Secrets) -> None:
        """The program has taken the keys, so it reports no rejection. Its versions show that it keeps a secret."""
        reason = f"a default would replace a removed secret ({_listed([secrets.prefix + one for one in secrets.kept])})"
        hint = "set the secret again, or give the field the default None"
        error = models.InvalidSettingsError(f"invalid settings in {self.prefix}: {reason}", hint=hint)
        self._log_error(error, "keeping the secret's last value")

    def _replace_state(self, new: Converted[_M], *, clears_error: bool = False) -> None:
        old, self._state, self.error = self._state, new, None if clears_error else self.error
        calls_back = self._on_change is not None
        changed = old.snapshot.texts.items() ^ new.snapshot.texts.items() if old and calls_back else ()
        process = self._process.get()
        is_retyped = any(key_names.is_type_marker(name) for name, _ in changed) and old and old.settings != new.settings
        if self._on_change is not None and (is_retyped or any(self._converter.uses(name) for name, _ in changed)):
            process.calling_since = min(process.calling_since, now := time.monotonic())
            call = functools.partial(callbacks.call, self._on_change, new.settings, self.prefix, now)
            process.last_call = process.caller.call(call) if process.caller else call()
        outcome = self._callback_error if process.last_call is None else process.last_call

        def acknowledge(callback_error: str) -> None:
            with process.acknowledging:
                if self._state is new:
                    self._callback_error, process.calling_since = callback_error, math.inf
                    self._on_current(new)
            if isinstance(outcome, callbacks.Pending):
                process.reporter.update()

        callbacks.when_ended(outcome, acknowledge)

    def _on_valid(self, new: Converted[_M]) -> None:
        self._caches.save(caches.Contents(new.snapshot))

    def _on_current(self, new: Converted[_M]) -> None:
        self._in_use = self._status_of(new.snapshot)

    def _status_of(self, snapshot: sources.Snapshot) -> reports.Status:
        """Return the report of a program that uses a snapshot."""
        secrets, used = snapshot.secrets, None
        if secrets.prefix:
            versions = {name: number for name, number in secrets.versions.items() if self._converter.uses(name)}
            used = readers.SecretsInUse(prefix=secrets.prefix, state=secrets.state, versions=versions)
        return reports.Status(snapshot.revision, snapshot.key_count, secrets=used)

    def _get_status(self) -> reports.Status:
        in_use, rejection = self._in_use, self._rejection  # in this order, because a change clears the rejection first
        status, failure = in_use if rejection is None else rejection.add_to(in_use), self._callback_error
        call = (process := self._process.get()).last_call
        is_busy = isinstance(call, callbacks.Pending) and not call.future.done()  # it would block the others' turns
        is_left_behind = call is process.excepted_call or (process.caller is not None and process.caller.is_hanging)
        staged, has_waited = (0, False) if is_busy and not is_left_behind else process.turn.request
        return status._replace(callback_error=failure or status.callback_error, staged=staged, has_waited=has_waited)

    def _convert(self, snapshot: sources.Snapshot) -> _M:
        used, hint = {name: text for name, text in snapshot.texts.items() if self._converter.uses(name)}, ""
        if binary := [name for name, text in used.items() if text is None]:
            reason = report = f"the value of {binary[0]} is not UTF-8 text"
        elif lacking := self._find_lacking_secrets(snapshot):
            reason = report = f"the program cannot get these secrets of the folder: {_listed(lacking)}"
            hint = self._source.SECRETS_HINT
        elif withheld := [name for name in snapshot.secrets.withheld if self._converter.declares(name)]:
            reason = report = f"the coordinator withholds the secret for {withheld[0]}"
            hint = "give the program a secret of its own, which neither single sign-on nor a receiver uses"
        else:
            texts = {name: text or "" for name, text in used.items()}
            texts |= dict.fromkeys(filter(key_names.is_type_marker, snapshot.keys), "")
            try:
                settings = self._converter.convert(texts, snapshot.secret_texts.keys())
            except errors.TiercastError as error:
                reason, hint, report = error.message, error.hint, getattr(error, "report", error.message)
            else:
                found = self._converter.warnings(texts, settings)
                previous, self._warnings = self._warnings, {one: base_settings.overruled(one, texts) for one in found}
                for warning in (one for one, cause in self._warnings.items() if previous.get(one) != cause):
                    _LOG.warning("in %s, %s", self.prefix, wording.escape_line_breaks(warning))
                return settings
        message = wording.escape_line_breaks(f"invalid settings in {self.prefix}: {reason}")
        raise models.InvalidSettingsError(message, hint=hint, report=report)

    def _find_lacking_secrets(self, snapshot: sources.Snapshot) -> list[str]:
        declared = filter(self._converter.uses, key_secrets.list_secrets(snapshot.keys))
        return [key_secrets.to_secret_name(self.prefix + one) for one in declared if one not in snapshot.secrets.texts]

    def _warn_of_defaults(self, texts: sources.Texts, previous: sources.Texts | None) -> None:
        """Log the usual reasons why a field has its default although somebody has meant to set it."""
        names = key_tree.drop_placeholders({name: text or "" for name, text in texts.items()}).keys()
        if not texts and self._source.is_development and not self._source.allows_empty:
            _LOG.warning("there are no keys in %s, which only a development server allows", self.prefix)
        elif deleted := sorted(filter(self._converter.uses, (previous or {}).keys() - texts.keys())):
            _LOG.warning("these settings have been deleted from %s: %s", self.prefix, _listed(deleted))
        if unused := sorted(name for name in names - (previous or {}).keys() if not self._converter.uses(name)):
            _LOG.warning("the model has no field for these keys in %s: %s", self.prefix, _listed(unused))

    def _log_error(self, error: errors.TiercastError, consequence: str = "keeping the last valid settings") -> None:
        self._caches.note_read(error)
        previous, self.error = self.error, error
        is_same_outage = previous is not None and transport.is_temporary(previous) and transport.is_temporary(error)
        if is_same_outage or (previous is not None and previous.message == error.message):
            return
        if isinstance(error, models.InvalidSettingsError):
            _LOG.warning("%s; %s%s", error.message, consequence, error.hint and f" (hint: {error.hint})")
        else:
            _LOG.warning("cannot read %s: %s; %s", self.prefix, error.message, consequence)

    async def _load_cache(self, runtime: runtimes.Runtime) -> None:
        if (contents := await self._caches.load(runtime)) is not None:
            try:
                self._state = self._take_cache(contents)
            except models.InvalidSettingsError as error:
                _LOG.warning("cannot use the cache %s: %s", self._caches.loaded_from, error.message)

    def _take_cache(self, contents: caches.Contents) -> Converted[_M]:
        """Return the settings with which the program has run last."""
        return self._to_converted((*contents.recent, contents.good)[0])

    def _to_converted(self, snapshot: sources.Snapshot) -> Converted[_M]:
        return self._reject_defaults(Converted(self._convert(snapshot), snapshot))


def _listed(names: list[str]) -> str:
    return wording.escape_line_breaks(wording.listing(names))


def _resume_in_child() -> None:
    caller = sys._getframe().f_back  # noqa: SLF001 nothing else shows that the child is about to become another program
    if caller is None or caller.f_globals.get("__name__") != "subprocess":
        for settings in list(_started):
            settings._resume_after_fork()  # noqa: SLF001 a class of this module


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_resume_in_child)
