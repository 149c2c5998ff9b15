"""Reports which settings a process uses: to the coordinator, or to the server agent if it reads published keys.

Invariant: only a thread of its own waits for a response, so no call of the program waits for a silent server.
"""

import atexit
import collections
import contextlib
import functools
import itertools
import logging
import os
import pathlib
import socket
import sys
import threading
import time
import weakref
from collections.abc import Callable
from typing import NamedTuple

import msgspec

from tiercast import direct, direct_requests, errors, transport, watches
from tiercast.api import readers, request_metrics
from tiercast.common import backoff, limits, redaction, wording
from tiercast.connection import api_client, local_socket
from tiercast.connection.portable import agent, ownership, runtimes, threads
from tiercast.settings import cache_file, process_end

RETRY_S = 0.25  # at the beginning of an outage
REFUSED_S = 25.0  # the next coordinator must get a report before it considers its list complete
SPACING_S = 0.05  # so that a busy folder does not use up the token's rate limit
YIELD_S = 0.002  # for a thread that runs only while a request of uWSGI waits
EXIT_S = 0.5  # how long an exiting process lets its last reports leave
CORRECTION_S = 30.0  # a process that fails this soon after closing its settings may have failed because of them
PROBLEM_S = 5.0  # after this time, a worker restores the problem that an exiting worker has removed
SITE_VARIABLE = "TIERCAST_SITE"
STATE_VARIABLE = "TIERCAST_STATE"
ROLE_VARIABLE = "TIERCAST_ROLE"

Send = Callable[[readers.Ack], float]
"""Delivers a report, and returns the seconds until the next one is due. Raises `TiercastError` on failure."""
_LOG = logging.getLogger("tiercast")
_reporters = ownership.PerProcess["weakref.WeakSet[Reporter]"](weakref.WeakSet)
_closed = ownership.PerProcess["collections.deque[tuple[float, Send, readers.Ack]]"](
    lambda: collections.deque(maxlen=4)
)
"""The latest reports of an orderly end that were sent before the exit code was known, with their times."""


class Status(NamedTuple):
    """The fields of `readers.Ack` that change."""

    revision: int = 0
    keys: int = 0
    rejected: int = 0
    reason: str = ""
    postponed: str = ""
    callback_error: str = ""
    secrets: readers.SecretsInUse | None = None
    restarts: bool = False
    ready_timeout_s: float = 0.0
    staged: int = 0
    has_waited: bool = False
    metrics: request_metrics.Summary | None = None


class Reporter:
    """The reports of one process about one folder. No method waits, and a signal handler may call `close`."""

    def __init__(
        self, client: object, prefix: str, program: str, send: Send | None, get_status: Callable[[], Status]
    ) -> None:
        self.client, self.is_closed = client, False
        self._prefix, self._program, self._send, self._get_status = prefix, _fit(program), send, get_status
        self._owner, self._unstarted = ownership.Owner(), threading.Lock()
        self._wake = threading.Lock()
        """Released to wake the thread. Unlike an `Event`, it is safe in a signal handler."""
        self._must_repeat = self._keeps_rejection = False
        self._outcome = process_end.Outcome()
        self.program_end = ""
        """For a supervisor, the field `end` of its last report."""
        self.needs_response = bool(os.environ.get(SITE_VARIABLE))
        """Whether a response may have a warning about the site's own values, or grant a turn."""
        self.overridden: dict[str, int | None] = {}
        """The field of `readers.Ack`. It must be set before the status that it belongs to."""
        self.uses: readers.UsedKeys | None = None
        self.ignores_types = False
        self.find_site: Callable[[], str] | None = None
        """Returns the field `needs_site`. It is called before each report of the thread, until it has succeeded."""
        self._needed_site = ""
        self._failures, self._next_at = 0, 0.0
        self._last_sent: Status | None = None
        self.id, self._host, self._numbers = os.urandom(12).hex(), _fit(socket.gethostname()), itertools.count(1)
        self.thread: threading.Thread | None = None
        self.watch: watches.Watch | None = None
        """A report on its connection wakes no thread. Whoever reads the watch calls `repeat` if it is interrupted."""

    def update(self) -> None:
        """Report the status if it has changed. The master of uWSGI serves no request, and never reports."""
        is_due = self._last_sent not in (None, self._get_status()) and time.monotonic() >= self._next_at
        if is_due and self._report_over_watch():
            return
        if not threads.is_in_uwsgi_master():
            self._start_once()
        self._interrupt_wait()
        if self.thread and threads.are_paused_between_requests() and self._get_status() != self._last_sent:
            time.sleep(YIELD_S)

    def _report_over_watch(self, *, is_periodic: bool = False) -> bool:
        """Send a report that needs no response over the watch's connection, or return False if that is impossible. Only
        a thread that waits for the watch notices if the connection fails, so a periodic report requires one.
        """
        stream = self.watch and self.watch.active_stream()
        status = self._get_status()
        needs_response = self.needs_response or status.staged or status.metrics  # release 0.13.0 rejects `metrics`
        if self._failures or needs_response or not stream or (is_periodic and stream[1].wake is None):
            return False
        body = msgspec.json.encode(self._next_ack())
        if not self.is_closed:  # checked afterwards, so that the last report has the highest number
            stream[0].report(stream[1], body, self.repeat, may_wait=is_periodic)
        return True

    def repeat(self) -> None:
        """Report the status even if it is the same, because another coordinator may have taken over."""
        self._must_repeat = True
        self._interrupt_wait()

    def close(self, *, has_failed: bool = False, is_exiting: bool = False) -> None:
        """Send the last report. It has a rejection or a reason only if that is why the program ends."""
        if not self.is_closed:
            self._outcome = process_end.find_outcome(is_exiting=is_exiting)
            self._keeps_rejection, self.is_closed = has_failed, True
            self._interrupt_wait()
            if has_failed:
                self._start_once()
                threads.join_before_fork(self.thread)

    def _start_once(self) -> None:
        if self._send is not None and self._unstarted.acquire(blocking=False):
            process_end.watch()
            with threads.without_signals():
                self.thread = threads.start("report", self._run)
            if not _reporters.get() and (multiprocessing := sys.modules.get("multiprocessing.util")):
                multiprocessing.Finalize(None, _close_all, exitpriority=0)  # its workers skip the handlers of `atexit`
            _reporters.get().add(self)

    def _interrupt_wait(self) -> None:
        with contextlib.suppress(RuntimeError):  # it is already released
            self._wake.release()

    def _next_ack(self, *, is_last: bool = False) -> readers.Ack:
        number, status = next(self._numbers), self._get_status()  # in this order, so a higher number is never older
        self._last_sent, self._next_at = status, time.monotonic() + SPACING_S
        end = ""
        if is_last and not self._keeps_rejection:
            end = self.program_end if status.restarts else self._outcome.end
            status = Status(restarts=True) if status.restarts else Status(callback_error=self._outcome.error)
        return readers.Ack(
            prefix=self._prefix, id=self.id, number=number, host=self._host, program=self._program, pid=os.getpid(),
            closed=is_last, revision=status.revision, keys=status.keys, rejected=status.rejected,
            reason=_fit(status.reason), postponed=_fit(status.postponed), callback_error=_fit(status.callback_error),
            secrets=status.secrets, restarts=status.restarts, ready_timeout_s=status.ready_timeout_s,
            staged=status.staged, has_waited=status.has_waited, overridden=self.overridden, end=end,
            metrics=status.metrics, uses=None if is_last else self.uses,
            needs_site="" if is_last else self._needed_site, ignores_types=self.ignores_types and not is_last,
        )  # fmt: skip

    def _look_up_site(self) -> None:
        if self.find_site is not None and not self.is_closed:
            with contextlib.suppress(errors.TiercastError):
                self._needed_site, self.find_site = _fit(self.find_site()), None

    def _run(self) -> None:
        assert self._send is not None
        self._wake = threading.Lock()  # gevent may have replaced the class, and the old kind would block its loop
        while True:
            self._look_up_site()
            is_last, is_refused, pause_s = self.is_closed, False, readers.REPORT_S
            must_confirm, self._must_repeat = (
                is_last or self._must_repeat or self._last_sent != self._get_status(),
                False,
            )
            try:
                if must_confirm or not self._report_over_watch(is_periodic=True):
                    self._failures += 1  # until the report is accepted
                    if (ack := self._next_ack(is_last=is_last)).end and not ack.restarts:
                        _closed.get().append((time.monotonic(), self._send, ack))
                    pause_s, self._failures = self._send(ack), 0
            except errors.TiercastError as error:
                is_refused = not transport.is_temporary(error)
                pause_s = REFUSED_S if is_refused else backoff.delay_s(self._failures - 1, RETRY_S, readers.ATTEMPT_S)
                _LOG.debug("cannot report the settings in %s: %s", self._prefix, error.message)
            due_at = time.monotonic() + pause_s
            while not (self.is_closed or self._must_repeat):  # after a failure, a change does not shorten the pause
                has_changed = not self._failures and self._last_sent != self._get_status()
                if has_changed or not self._wake.acquire(timeout=max(0.0, due_at - time.monotonic())):
                    break
            if not self.is_closed and (left_s := self._next_at - time.monotonic()) > 0:
                time.sleep(left_s)
            if is_last or (self.is_closed and is_refused) or self._owner.is_inherited:
                return


def send_ack(api: transport.Transport, ack: readers.Ack) -> float:
    """The `Send` for the coordinator."""
    return post_ack(api, ack).next_s


def post_ack(api: transport.Transport, ack: readers.Ack) -> readers.Acked:
    """Deliver a report to the coordinator."""
    ack = msgspec.structs.replace(ack, site=_fit(os.environ.get(SITE_VARIABLE, "")))
    ask = api_client.post(direct_requests.ACK, msgspec.json.encode(ack), "")
    try:
        acked = api.once(readers.ATTEMPT_S).call(ask).as_(readers.Acked)
    except errors.TiercastError as error:
        if ack.for_previous_release() == ack or api_client.code_of(error) != errors.UsageError.code:
            raise
        return post_ack(api, ack.for_previous_release())
    if acked.warning:
        _warn_once(acked.warning)
    # The first report may overtake the direct connection, whose end is all that shows a worker's exit by a signal.
    if ack.number == 1 and api.channel is not None:
        return msgspec.structs.replace(acked, next_s=min(acked.next_s, direct.STREAM_WAIT_S))
    return acked


@functools.lru_cache
def _warn_once(text: str) -> None:
    _LOG.warning("%s", text)


class AgentReports:
    """Delivers the reports about published keys to the server agent, and to the problems of the program's role."""

    def __init__(self, socket_path: str, reader: str, role: str | None) -> None:
        self._socket_path, self._role = socket_path, os.environ.get(ROLE_VARIABLE, "") if role is None else role
        state = os.environ.get(STATE_VARIABLE)
        self._problem = RoleProblem(pathlib.Path(state), reader) if state else None

    def send(self, ack: readers.Ack) -> float:
        """The `Send` for a server. A refusal is no failure, which would delay the role's next problem."""
        next_s = self._problem.update(ack) if self._problem else readers.REPORT_S
        for role in dict.fromkeys((self._role, "")):  # a program may have inherited the name of a role that is not its
            try:
                return min(next_s, runtimes.run(self._ask(msgspec.structs.replace(ack, role=_fit(role)))))
            except errors.TiercastError as error:
                if transport.is_temporary(error):
                    raise
                if ack.for_previous_release() != ack and isinstance(error, errors.UsageError):
                    return self.send(ack.for_previous_release())
                _LOG.debug("cannot report the settings in %s: %s", ack.prefix, error.message)
                if not isinstance(error, errors.NotAllowedError):
                    break
        return next_s

    async def _ask(self, ack: readers.Ack) -> float:
        exchange = agent.Exchange(runtimes.BLOCKING, self._socket_path, readers.ATTEMPT_S)
        with local_socket.converting_errors(), contextlib.closing(exchange):
            await exchange.send({"ack": msgspec.to_builtins(ack)})
            return msgspec.json.decode(await exchange.line(), type=readers.Acked).next_s


class RoleProblem:
    """The file through which a role's program shows a problem in `tiercast status`, as `program_problems` reads it.
    The workers of a program share the file, so a worker that is killed leaves no problem behind.
    """

    def __init__(self, state: pathlib.Path, reader: str) -> None:
        self._path = state / "files/.problems" / cache_file.file_name(reader)
        self._is_open = self._has_warned = False

    def update(self, ack: readers.Ack) -> float:
        """Return the seconds until the next call. Anybody who sees problems can read the text, so it has no reason."""
        was_open, self._is_open = self._is_open, bool(ack.rejected) and not ack.closed
        try:
            if self._is_open:
                text = f"{ack.program} rejects revision {ack.rejected} of the settings in {ack.prefix}"
                cache_file.replace_file(self._path, wording.escape_line_breaks(text).encode())
            elif was_open or not ack.closed:
                self._path.unlink(missing_ok=True)
        except OSError as error:
            if self._is_open and not self._has_warned:
                self._has_warned = True
                _LOG.warning("`tiercast status` cannot show the rejection: %s", redaction.reason(error))
        return PROBLEM_S if self._is_open else readers.REPORT_S


def program_name() -> str:
    """Return the name of the running script or module."""
    module = getattr(getattr(sys.modules.get("__main__"), "__spec__", None), "name", "").removesuffix(".__main__")
    script = pathlib.Path(next(iter(sys.argv), "")).name.removesuffix(".py")
    return module or (script if script and not script.startswith("-") else "python")


def identify(program: str) -> dict[str, object]:
    """Return the fields by which the reports name this process."""
    return {"program": _fit(program), "host": _fit(socket.gethostname()), "pid": os.getpid()}


def after_last_reports(client: object, action: Callable[[], None]) -> None:
    """Call `action` at once or, while a closed client's last reports need its connections, later in a thread."""

    def wait_and_act() -> None:
        _join(pending, readers.ATTEMPT_S)
        action()

    pending = [one for one in _running_reporters() if one.client is client and one.is_closed]
    if not pending or not threads.start_optional("close", wait_and_act):
        action()


def _correct_last_reports(error: str) -> None:
    """Report that a process fails, although it has closed its settings in an orderly way."""
    for sent_at, send, ack in list(_closed.get()):
        if time.monotonic() < sent_at + CORRECTION_S:
            with contextlib.suppress(errors.TiercastError):
                send(msgspec.structs.replace(ack, number=ack.number + 1, end="", callback_error=error))


def _fit(text: str) -> str:
    return text and wording.shorten(text.encode(errors="replace").decode(), limits.DETAIL_CHARACTERS)


def _running_reporters() -> list[Reporter]:
    while True:
        with contextlib.suppress(RuntimeError):  # another thread is adding a reporter
            return [one for one in _reporters.get() if one.thread is not None and one.thread.is_alive()]


def _join(reporters: list[Reporter], timeout_s: float) -> None:
    deadline = time.monotonic() + timeout_s
    for thread in filter(None, (one.thread for one in reporters)):
        thread.join(max(0.0, deadline - time.monotonic()))


@atexit.register
def _close_all() -> None:
    """Keep a program that has ended from being awaited."""
    for reporter in (reporters := _running_reporters()):
        reporter.close(is_exiting=True)
    _join(reporters, EXIT_S)
    if _closed.get() and (error := process_end.find_outcome(is_exiting=True).error):
        thread = threads.start("report", functools.partial(_correct_last_reports, error))
        if thread is not None:
            thread.join(EXIT_S)
