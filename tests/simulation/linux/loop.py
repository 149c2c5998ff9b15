"""The event loop of one simulated process: asyncio's own transports and tasks, on the kernel's clock and queue."""

import asyncio
import contextvars
import select
import selectors

from tests.simulation.linux import kernel, sockets
from tests.simulation.linux.kernel import KERNEL

UNFINISHED = set()
"""Keeps the tasks of killed processes, because collecting a task would run its `finally` blocks."""
PIPES = {}
"""The watches on real descriptors, such as the pipe through which a job is started."""


class Task(asyncio.Task):
    """A task with a reproducible position in sets, which decides the order in which anyio cancels tasks."""

    __hash__ = kernel.id_of


class Watch:
    """Calls a function for as long as a descriptor is ready."""

    def __init__(self, loop, is_ready, callback, arguments, context):
        self._is_ready, self._callback, self._arguments = is_ready, callback, arguments
        self._call = kernel.Call(loop.process, loop, self._run, (), context or contextvars.copy_context())
        self._is_queued = False
        self.cancel = self._call.cancel

    def check(self):
        if not self._is_queued and self._is_ready():
            self._is_queued = True
            KERNEL.ready.append(self._call)

    def _run(self):
        self._is_queued = False
        if self._is_ready():
            self._callback(*self._arguments)
            if self._call.callback is not None:
                self.check()

    def cancelled(self):
        return self._call.cancelled()


class NoSelector(selectors.SelectSelector):
    """asyncio's loop wants a selector, but the sockets tell their watches when they are ready."""


class Loop(asyncio.SelectorEventLoop):
    def __init__(self):
        self.process = KERNEL.current
        self._watches = {}
        self._resume = None
        super().__init__(NoSelector())

    def _make_self_pipe(self):
        pass

    def _close_self_pipe(self):
        pass

    def time(self):
        return KERNEL.now

    def get_debug(self):
        return False

    def call_soon(self, callback, *arguments, context=None):
        context = contextvars.copy_context() if context is None else context
        call = kernel.Call(self.process, self, callback, arguments, context)
        KERNEL.ready.append(call)
        return call

    call_soon_threadsafe = call_soon

    def call_at(self, when, callback, *arguments, context=None):
        context = contextvars.copy_context() if context is None else context
        due = max(when, KERNEL.now) + 1e-6  # a real timer is never exactly on time
        return KERNEL.at(due, kernel.Call(self.process, self, callback, arguments, context))

    def call_later(self, delay, callback, *arguments, context=None):
        return self.call_at(KERNEL.now + delay, callback, *arguments, context=context)

    def create_task(self, coroutine, **options):
        task = Task(coroutine, loop=self, **options)
        UNFINISHED.add(task)
        task.add_done_callback(UNFINISHED.remove)
        return task

    def run_in_executor(self, _executor, function, *arguments):
        done = self.create_future()

        def work():
            if done.cancelled():
                return
            try:
                done.set_result(function(*arguments))
            except Exception as problem:  # noqa: BLE001 the waiting task gets it
                done.set_exception(problem)

        self.call_soon(work)
        return done

    def run_forever(self):
        KERNEL.block(lambda resume: setattr(self, "_resume", resume))
        self._resume = None

    def stop(self):
        self._resume()

    def is_running(self):
        return self._resume is not None

    def call_exception_handler(self, context):
        if "exception" in context:
            KERNEL.crashed(self.process, context["exception"])

    def add_signal_handler(self, number, callback, *arguments):
        self.process.handlers[number] = lambda: self.call_soon(callback, *arguments)

    def remove_signal_handler(self, number):
        return self.process.handlers.pop(number, None) is not None

    # --- descriptors ----------------------------------------------------------------------------------------------

    def _add_reader(self, descriptor, callback, *arguments, context=None):
        return self._watch(descriptor, "reader", callback, arguments, context)

    def _add_writer(self, descriptor, callback, *arguments, context=None):
        return self._watch(descriptor, "writer", callback, arguments, context)

    def _remove_reader(self, descriptor):
        return self._unwatch(descriptor, "reader")

    def _remove_writer(self, descriptor):
        return self._unwatch(descriptor, "writer")

    def _watch(self, descriptor, kind, callback, arguments, context):
        self._unwatch(descriptor, kind)
        number = descriptor if isinstance(descriptor, int) else descriptor.fileno()
        if number < sockets.FIRST_DESCRIPTOR:
            watches, is_ready = PIPES, lambda: _has_data(number)
        else:
            end = sockets.OPEN[number].end
            watches, is_ready = end.watches, end.is_readable if kind == "reader" else end.is_writable
        watch = watches[number, kind] = Watch(self, is_ready, callback, arguments, context)
        self._watches[number, kind] = watches
        watch.check()
        return watch

    def _unwatch(self, descriptor, kind):
        key = (descriptor if isinstance(descriptor, int) else descriptor.fileno(), kind)
        watches = self._watches.pop(key, None)
        if watches is not None:
            watches.pop(key).cancel()
        return watches is not None


def _has_data(descriptor):
    poll = select.poll()
    poll.register(descriptor, select.POLLIN)
    return bool(poll.poll(0))


def check_pipes():
    for watch in PIPES.values():
        watch.check()
