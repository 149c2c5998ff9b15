"""Keeps a program's settings equal to a folder of keys, through outages and forks.

Invariants:

- The settings are always those of one store revision, at which they were valid. One assignment replaces them, so
  neither a reader nor a fork sees a part of a change.
- Whenever the settings may differ from the store, `error` says why, and the reason has been logged.
"""

import contextlib
import inspect
import logging
import math
import os
import pathlib
import tempfile
import threading
import time
import weakref
from collections.abc import Callable, Iterable
from typing import Any, Generic, NamedTuple, Self, TypeVar

import msgspec

from tiercast import errors, settings_models, transactions, transport, watches
from tiercast.api import kv
from tiercast.common import key_names, key_tree, redaction, wording
from tiercast.connection import key_requests
from tiercast.connection.portable import closable, ownership, runtimes, threads

READ_S = 3.0  # the longest wait for the store if other valid settings are at hand
POLL_S = 1.0  # between the reads of a process that cannot keep a thread running
RETRY_S = 5.0  # after a failed read of such a process, and after a rejected watch

_M = TypeVar("_M")
_Texts = dict[str, str | None]
"""The values by their names in the folder. None stands for a value that is not UTF-8."""
_LOG = logging.getLogger("tiercast")
_with_callbacks: "weakref.WeakSet[Settings[Any]]" = weakref.WeakSet()


class _Cache(msgspec.Struct, frozen=True):
    prefix: str
    revision: int
    keys: _Texts


class _State(NamedTuple, Generic[_M]):
    settings: _M
    revision: int
    texts: _Texts


class _OutageError(Exception):
    pass


def _end_watch() -> None:
    raise _OutageError


class _Process:
    """How one process keeps its settings current."""

    def __init__(self) -> None:
        self.owner, self.lock = ownership.Owner(), threading.RLock()
        self.runtime = runtimes.Limited(runtimes.BLOCKING)
        self.has_thread = False
        self.read_at = -math.inf
        """The time from which a reader first asks the store, which is never if the thread runs."""


class Settings(closable.Closable, Generic[_M]):
    """The settings in a folder of keys, which a background thread keeps current until `close` is called."""

    def __init__(
        self,
        client: object,
        get_api: Callable[[], transport.Transport],
        prefix: str,
        converter: settings_models.Converter[_M],
        cache: str | os.PathLike[str] | None,
    ) -> None:
        """Use `Client.settings` instead."""
        transactions.check_key(prefix)
        if not prefix:
            raise errors.UsageError("the prefix is empty", hint="name a folder of keys, such as shop/")
        self.prefix = key_names.absolute(prefix.removesuffix("/") + "/")
        self.error: errors.TiercastError | None = None
        """Why `current` may differ from the store: an outage, a rejected token or an invalid value."""
        self._get_api, self._converter = get_api, converter
        self._cache = None if cache is None else pathlib.Path(cache).absolute()
        self._state: _State[_M] | None = None
        self._on_change: Callable[[_M], object] | None = None
        self._process = ownership.PerProcess(_Process)
        self._is_running = False
        super().__init__(client)

    @property
    def current(self) -> _M:
        """The last valid settings. A change replaces the object, so keep it to read several fields of one revision."""
        return self._read_state().settings

    @property
    def revision(self) -> int:
        """The store revision at which `current` was read."""
        return self._read_state().revision

    @property
    def _is_open(self) -> bool:
        return self._is_running

    def close(self) -> None:
        """Stop following the keys. `current` keeps its last value."""
        self._is_running = False
        self._process.get().runtime.interrupt()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    async def begin(self, runtime: runtimes.Runtime, on_change: Callable[[_M], object] | None = None) -> None:
        """Read the first settings through a runtime, and start to follow them. Raises `TiercastError` if neither the
        store nor the cache has valid settings, or if the store rejects the request.
        """
        if inspect.iscoroutinefunction(on_change):
            raise errors.UsageError("on_change must be a plain function", hint="an `async def` needs `tiercast.aio`")
        self._state = self._load_cache()
        try:
            await self._read(runtime)
        except errors.TiercastError as error:
            is_invalid = isinstance(error, settings_models.InvalidSettingsError)
            if self._state is None or not (is_invalid or transport.is_temporary(error)):
                raise
            self._report(error, f"starting with the settings of revision {self._state.revision} from {self._cache}")
        self._on_change, self._is_running = on_change, True
        if on_change is not None:
            _with_callbacks.add(self)
        self._start_thread()

    def _read_state(self) -> _State[_M]:
        """Return the state. In a process without the thread, such as a new child, first bring the state up to date."""
        if self._is_running and not (process := self._process.get()).has_thread:
            with process.lock:
                if time.monotonic() >= process.read_at:
                    process.read_at = time.monotonic() + READ_S + RETRY_S  # the callback may read the settings too
                    try:
                        runtimes.run(self._read(runtimes.BLOCKING))
                    except errors.TiercastError as error:
                        self._report(error)
                    self._start_thread()
        assert self._state is not None
        return self._state

    def _start_thread(self) -> None:
        process = self._process.get()
        is_outage = self.error is not None and transport.is_temporary(self.error)
        process.read_at = time.monotonic() + (RETRY_S if is_outage else POLL_S)
        if self._is_running and not threads.are_paused_between_requests():
            process.has_thread = threads.start_optional("settings", lambda: self._follow(process))
        if process.has_thread:
            process.read_at = math.inf

    async def _read(self, runtime: runtimes.Runtime) -> None:
        """Bring the state up to date for a caller who is waiting."""
        api = self._get_api().on(runtime)
        if self._state is not None:
            api = api.on(runtimes.Limited(runtime, READ_S)).once()
        try:
            self._accept(*await self._fetch(api))
        except runtimes.Interrupted:
            raise errors.UnreachableError(f"no answer from {api.place}: timed out") from None

    async def _fetch(self, api: transport.Transport) -> tuple[_Texts, int]:
        found = await key_requests.read_all(api.read, {"key": self.prefix, "prefix": True})
        return self._apply({}, (kv.Event(type="put", item=item) for item in found.items)), found.revision

    def _follow(self, process: _Process) -> None:
        """After an outage, all keys are read again, so that `error` is cleared even if no key has changed."""
        with contextlib.suppress(runtimes.Interrupted):
            while self._is_running and not process.owner.is_inherited:  # the threads of gevent survive a fork
                pause_s = transport.PAUSE_S
                try:
                    self._watch(process)
                except _OutageError:
                    pass
                except Exception as cause:  # noqa: BLE001 the settings must not stop changing unnoticed
                    error = (
                        cause
                        if isinstance(cause, errors.TiercastError)
                        else errors.TiercastError(redaction.summary(cause))
                    )
                    pause_s = POLL_S if transport.is_temporary(error) else RETRY_S
                    if not process.owner.is_inherited:
                        self._report(error)
                runtimes.run(process.runtime.sleep(pause_s))

    def _watch(self, process: _Process) -> None:
        api = self._get_api().on(process.runtime).once()
        texts, revision = runtimes.run(self._fetch(api))
        with contextlib.closing(watches.Watch(self.prefix, revision + 1, prefix=True, on_outage=_end_watch)) as watch:
            while self._is_running and not process.owner.is_inherited:
                try:
                    self._accept(texts, revision)
                except settings_models.InvalidSettingsError as error:
                    self._report(error)
                changes = runtimes.run(watch.next(api))
                texts, revision = self._apply({} if changes.reset else texts, changes.events), changes.revision

    def _apply(self, old: _Texts, events: Iterable[kv.Event]) -> _Texts:
        texts = dict(old)
        for event in events:
            name = event.item.name.removeprefix(self.prefix)
            if event.type != "put" or key_names.is_named_after_lease(name, event.item.lease):
                texts.pop(name, None)
                continue
            try:
                texts[name] = event.item.text
            except UnicodeDecodeError:
                texts[name] = None
        return texts

    def _accept(self, texts: _Texts, revision: int) -> None:
        """Make these keys the current settings. Raises `InvalidSettingsError` if they are invalid."""
        old = self._state
        is_same = old is not None and old.texts == texts
        new = old._replace(revision=revision) if old and is_same else _State(self._convert(texts), revision, texts)
        if not is_same or not self._is_running:
            self._warn_of_defaults(texts, old.texts if old and self._is_running else None)
        if not is_same:
            self._save_cache(new)
        if self.error is not None:
            _LOG.info("the settings in %s are current again", self.prefix)
        self._state, self.error = new, None
        if old is not None and self._on_change is not None and self._used(old.texts) != self._used(texts):
            try:
                self._on_change(new.settings)
            except Exception:  # noqa: BLE001 the next change must still arrive
                _LOG.exception("on_change has failed for the settings in %s", self.prefix)

    def _used(self, texts: _Texts) -> _Texts:
        return {name: text for name, text in texts.items() if self._converter.uses(name)}

    def _convert(self, texts: _Texts) -> _M:
        used = self._used(texts)
        if binary := [name for name, text in used.items() if text is None]:
            reason, hint = f"the value of {binary[0]} is not UTF-8 text", ""
        else:
            try:
                return self._converter.convert({name: text or "" for name, text in used.items()})
            except errors.TiercastError as error:
                reason, hint = error.message, error.hint
            except Exception as error:  # noqa: BLE001 a model's own validator may raise anything
                reason, hint = redaction.reason(error), ""
        message = wording.escape_line_breaks(f"invalid settings in {self.prefix}: {reason}")
        raise settings_models.InvalidSettingsError(message, hint=hint)

    def _warn_of_defaults(self, texts: _Texts, previous: _Texts | None) -> None:
        """Log the usual reasons why a field has its default although somebody has meant to set it."""
        names = key_tree.drop_placeholders({name: text or "" for name, text in texts.items()}).keys()
        if not texts:
            _LOG.warning("there are no keys in %s, so every setting has its default", self.prefix)
        elif deleted := sorted(self._used(previous or {}).keys() - texts.keys()):
            _LOG.warning("these settings have been deleted from %s: %s", self.prefix, _listed(deleted))
        if unused := sorted(name for name in names - (previous or {}).keys() if not self._converter.uses(name)):
            _LOG.warning("the model has no field for these keys in %s: %s", self.prefix, _listed(unused))

    def _report(self, error: errors.TiercastError, consequence: str = "keeping the last valid settings") -> None:
        previous, self.error = self.error, error
        is_same_outage = previous is not None and transport.is_temporary(previous) and transport.is_temporary(error)
        if not is_same_outage and (previous is None or previous.message != error.message):
            is_invalid = isinstance(error, settings_models.InvalidSettingsError)
            _LOG.warning("%s%s; %s", "" if is_invalid else f"cannot read {self.prefix}: ", error.message, consequence)

    def _load_cache(self) -> _State[_M] | None:
        if self._cache is None:
            return None
        try:
            cached = msgspec.json.decode(self._cache.read_bytes(), type=_Cache)
            if cached.prefix == self.prefix:
                return _State(self._convert(cached.keys), cached.revision, cached.keys)
            reason = f"it belongs to {cached.prefix}"
        except FileNotFoundError:
            return None
        except ValueError:
            reason = "it is damaged"
        except (OSError, errors.TiercastError) as error:
            reason = redaction.reason(error)
        _LOG.warning("cannot use the cache %s: %s", self._cache, reason)
        return None

    def _save_cache(self, state: _State[_M]) -> None:
        """Unlike `atomic_file`, this works on Windows, and while other workers write the same file."""
        if self._cache is None:
            return
        try:
            self._cache.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            descriptor, temporary = tempfile.mkstemp(".tmp", f"{self._cache.name}.", self._cache.parent)
            try:
                with os.fdopen(descriptor, "wb") as file:
                    file.write(msgspec.json.encode(_Cache(self.prefix, state.revision, state.texts)))
                    file.flush()
                    os.fsync(descriptor)
                pathlib.Path(temporary).replace(self._cache)
            finally:
                pathlib.Path(temporary).unlink(missing_ok=True)
        except OSError as error:
            reason = redaction.reason(error)
            _LOG.warning("cannot write the cache %s: %s; a start during an outage needs it", self._cache, reason)


def _listed(names: list[str]) -> str:
    return wording.escape_line_breaks(wording.listing(names))


def _resume_callbacks() -> None:
    """Start the threads of a forked child that may never read `current`, because it waits for its callback."""
    for settings in list(_with_callbacks):
        if settings._is_running:  # noqa: SLF001 a class of this module
            threads.start_optional("settings", settings._read_state)  # noqa: SLF001 as above


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_resume_callbacks)
