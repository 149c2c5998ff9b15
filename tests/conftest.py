"""What every suite shares: its order, its time-out, the table of seconds, and how randomness is kept repeatable.

Law: in CI nothing is left out (a skipped test is a failure), and nothing is random unless a seed is requested
(Hypothesis derives its examples from the test itself). Warnings are errors everywhere (pyproject.toml).
"""

import functools
import gc
import importlib.metadata
import os
import pathlib
import shutil
import signal
import sys
from collections.abc import Generator, Iterator

import hypothesis
import pytest
from xdist import scheduler

from tests.support import costs, own_mounts, own_network

SUITE_TIMEOUT_S = {
    "unit": 60,
    "properties": 120,
    "scenarios": 60,
    "contracts": 120,
    "tidy": 120,
    "security": 120,
    "simulation": 300,
    "released": 480,
    "integration": 300,
}
"""Seconds after which a test of a suite is taken to hang, on the busiest machine; in the order in which the suites run
in one process.
"""

MACHINE = "integration"
FREE = (
    "test_api_",
    "test_cli_",
    "test_etcd_api",
    "test_etcd_capacity",
    "test_etcd_faults",
    "test_etcd_gateway",
    "test_etcd_nemesis",
    "test_hop_link",
    "test_launcher",
    "test_local_watch",
    "test_process_role",
    "test_store_group",
    "test_store_nemesis",
)
"""Of its files those that may run concurrently with the others in one network: they take free ports, or an address of
their own.
"""
OWN_NETWORKS = own_network.available()
"""Whether each worker has a network of its own, so that all files may run concurrently."""
PROGRAMS_OF_MARKER = {
    "etcd": ("etcd",),
    "programs": ("nginx", "redis-server"),
    "patroni": ("patroni", "psql"),
    "haproxy": ("haproxy",),
    "rq": ("rq",),
    "rsyslog": ("rsyslogd", "openssl"),
    "podman": ("podman", "podman-compose", "runc", "busybox"),
    "prometheus": ("prometheus", "promtool"),
    "alertmanager": ("prometheus-alertmanager",),
}
ON_LOOPBACK = ("test_api_server.py", "test_cli_process.py", "test_joining.py", "test_kv_system.py")
"""The files of the suite `integration` whose tests are not all system tests."""
SLOW = tuple(
    f"tests/{line}"
    for line in pathlib.Path(__file__).with_name("slow.txt").read_text(encoding="utf-8").splitlines()
    if line and not line.startswith("#")
)
"""The files and folders that `make test-slow` runs instead of `make test`."""
ON_REAL_CLOCK = ("contracts", "security", "integration")
"""The suites in which a stall of a busy machine could trigger a timeout of the product."""
LONG_TIMEOUTS_S = {
    "dials": {"coordinator.limits.DIAL_TIMEOUT_S": 60.0},
    "store": {
        "coordinator.store.backends.etcd.gateway.CALL_S": 60.0,
        "coordinator.store.backends.etcd.gateway.TURN_S": 60.0,
        "coordinator.store.backends.raft.client_calls.QUORUM_S": 60.0,
        "coordinator.store.backends.raft.client_calls.UNKNOWN_OUTCOME_S": 60.0,
    },
    "leader": {"coordinator.mic.state.leadership.ACTS_S": 400.0, "coordinator.limits.LEASE_TTL_S": 600.0},
    # After these timeouts, the Python client would leave its direct connection for HTTPS.
    "client": {"tiercast.direct.CONNECT_S": 10.0, "tiercast.direct_connection.PING_S": 60.0},
    "calls": {"coordinator.client.time_limits.FIRST_ATTEMPT_S": 60.0, "coordinator.client.time_limits.LEAVE_S": 60.0},
}
IN_CI = bool(os.environ.get("CI"))
SEED = 1
BROKEN: dict[str, str] = {}
"""By file, its first test that failed."""
NOT_REACHED = "the story broke off before, in "

# No deadline and no slowness check: both measure the machine, and two shared cores are noisy.
hypothesis.settings.register_profile(
    "same",
    derandomize=True,
    max_examples=100,
    deadline=None,
    suppress_health_check=[hypothesis.HealthCheck.too_slow],
)
hypothesis.settings.register_profile(
    "other", hypothesis.settings.get_profile("same"), derandomize=False, print_blob=True
)
hypothesis.settings.load_profile("same")


def suite_of(nodeid: str) -> str:
    """The folder below tests/ that a test stands in."""
    parts = pathlib.PurePosixPath(nodeid.partition("::")[0]).parts
    return parts[1] if len(parts) > 2 else ""


def place_of(nodeid: str) -> str:
    """What must run one after the other: tests of one file, and all that take fixed addresses of this machine."""
    file, suite = nodeid.partition("::")[0], suite_of(nodeid)
    if suite == "released" and os.geteuid() == 0:
        return nodeid  # each has a network namespace of its own
    if file.endswith("test_chain_stories.py"):
        return nodeid  # each runs in a process of its own
    if suite == "tidy":
        return suite  # they share what they have read of all files
    if OWN_NETWORKS:
        return file
    free = pathlib.PurePosixPath(file).name.startswith(FREE)
    return MACHINE if suite == MACHINE and not free else file


def pytest_addoption(parser: pytest.Parser) -> None:
    text = "of the `seed` fixture, printed at the start of every run; another than usual: other examples, too"
    parser.addoption("--seed", type=int, default=SEED, help=text)
    parser.addoption("--soak", action="store_true", help="also run the tests that are marked `soak`")
    text = "collect only the files of `make test` (quick) or of `make test-slow` (slow); see tests/slow.txt"
    parser.addoption("--costs", type=pathlib.Path)
    parser.addoption("--files", choices=("quick", "slow"), help=text)


def pytest_configure(config: pytest.Config) -> None:
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:  # a shell does that to what it runs in the background
        signal.signal(signal.SIGINT, signal.default_int_handler)  # and whatever a test starts would inherit it
    if config.option.seed != SEED:
        hypothesis.settings.load_profile("other")
    own_mounts.enter()
    config.pluginmanager.register(costs.Meter())
    if not hasattr(config, "workerinput"):
        config.pluginmanager.register(costs.Record(config.option.costs))
    elif OWN_NETWORKS:
        own_network.enter()


def pytest_report_header(config: pytest.Config) -> str:
    return f"seed: {config.option.seed} (again with --seed {config.option.seed})"


def pytest_xdist_make_scheduler(config: pytest.Config, log: object) -> object:
    """Work in the order of the collection. Xdist's own groups do nothing under this pytest."""
    config.option.loadscopereorder = False
    made = scheduler.LoadScopeScheduling(config, log)
    made._split_scope = place_of
    return made


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Keep the garbage collector away from the modules and the tests, which live as long as the process."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


def is_system_file(file: str) -> bool:
    """Whether a file starts real servers and is not in `ON_LOOPBACK`."""
    suite = suite_of(file)
    return suite == "released" or (suite == MACHINE and pathlib.PurePosixPath(file).name not in ON_LOOPBACK)


def pytest_ignore_collect(collection_path: pathlib.Path, config: pytest.Config) -> bool | None:
    """Apply `--files` before the import of a file, because importing every file takes a minute in a fresh clone."""
    if config.option.files is None or not collection_path.match("test_*.py"):
        return None
    file = collection_path.relative_to(config.rootpath).as_posix()
    speed = "slow" if file.startswith(SLOW) else "quick"
    return True if is_system_file(file) or speed != config.option.files else None


def is_system_test(item: pytest.Item) -> bool:
    """Whether a test needs root or a system package, or stands in a file of system tests."""
    if is_system_file(file_of(item)):
        return True
    return any(item.get_closest_marker(marker) for marker in ("root", *PROGRAMS_OF_MARKER))


@pytest.hookimpl(tryfirst=True)  # before pytest selects by mark
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if not config.option.soak:
        items[:] = [item for item in items if item.get_closest_marker("soak") is None]
    order = list(SUITE_TIMEOUT_S)
    if hasattr(config, "workerinput"):
        order.reverse()  # the longest files first, so that no worker is left alone with one at the end
    for item in items:
        suite = suite_of(item.nodeid)
        if suite not in order:
            message = f"{item.nodeid} stands in no suite (have {', '.join(order)})"
            raise pytest.UsageError(message)
        if is_system_test(item):
            item.add_marker(pytest.mark.system)
        if item.get_closest_marker("timeout") is None:
            item.add_marker(pytest.mark.timeout(SUITE_TIMEOUT_S[suite]))
        if item.get_closest_marker("root") is not None and os.geteuid() != 0:
            item.add_marker(pytest.mark.skip("needs root"))
        for marker, programs in PROGRAMS_OF_MARKER.items():
            if item.get_closest_marker(marker) is not None and not all(map(shutil.which, programs)):
                item.add_marker(pytest.mark.skip(f"needs {' and '.join(programs)}; see packages.txt"))
    items.sort(key=lambda item: order.index(suite_of(item.nodeid)))


def file_of(item: pytest.Item) -> str:
    """Where its test stands."""
    return item.nodeid.partition("::")[0]


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    """Of a story whose tests go on from one another, what follows a failure says nothing of the product."""
    broken_by = BROKEN.get(file_of(item))
    if broken_by is not None and item.get_closest_marker("story") is not None:
        pytest.skip(f"{NOT_REACHED}{broken_by}")


def count_skip_as_failure(report: pytest.TestReport | pytest.CollectReport) -> None:
    """In CI only. An expected failure is reported as skipped too, and is left alone."""
    if IN_CI and report.skipped and not hasattr(report, "wasxfail"):
        reason = report.longrepr[2] if isinstance(report.longrepr, tuple) else report.longrepr
        if NOT_REACHED in str(reason):
            return  # that failure counts, once
        report.outcome = "failed"
        report.longrepr = f"left out, and in CI nothing may be: {reason}"


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if report.failed:
        BROKEN.setdefault(file_of(item), item.name)
    count_skip_as_failure(report)
    return report


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report() -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    report = yield
    count_skip_as_failure(report)
    return report


@pytest.fixture(scope="session")
def anyio_backend() -> str:
    """Tests marked `anyio` run on asyncio, as the product does."""
    return "asyncio"


@pytest.fixture(scope="session", autouse=True)
def cached_entry_points() -> Iterator[None]:
    """Read the metadata of the installed packages once instead of for every command, unless a test changes
    `sys.path`.
    """
    read, usual_path = importlib.metadata.entry_points, list(sys.path)
    cached = functools.cache(read)

    def entry_points(**selection: str) -> object:
        return (cached if sys.path == usual_path else read)(**selection)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(importlib.metadata, "entry_points", entry_points)
        yield


@pytest.fixture(autouse=True)
def long_timeouts(request: pytest.FixtureRequest) -> Iterator[None]:
    """Lengthen the product's timeouts in this process, except for the groups that a `real_timeouts` mark names."""
    groups = dict(LONG_TIMEOUTS_S) if suite_of(request.node.nodeid) in ON_REAL_CLOCK else {}
    for name in {name for mark in request.node.iter_markers("real_timeouts") for name in mark.args}:
        del groups[name]
    with pytest.MonkeyPatch.context() as patch:
        for timeouts in groups.values():
            for constant, timeout_s in timeouts.items():
                patch.setattr(constant, timeout_s)
        yield


@pytest.fixture
def seed(pytestconfig: pytest.Config) -> int:
    """For a test that wants one `random.Random`; a test of many seeds parametrises `seed` itself."""
    return int(pytestconfig.option.seed)
