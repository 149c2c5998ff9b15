"""Settings that all test suites share: their order, their timeouts, their division among workers, and their seeds.

In CI, a skipped test counts as a failure. Randomised tests use the same examples in every run, unless `--seed` selects
another seed. Warnings are errors (see pyproject.toml).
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
from tests.support.feature_rows import example_features  # noqa: F401 a fixture

# A failed assertion in these modules without tests shows its values, as it does in a test file.
pytest.register_assert_rewrite(
    "tests.integration",
    "tests.security",
    "tests.unit",
    "tests.simulation.raft_runs",
    "tests.support.chain_notifications",
    "tests.support.command_tree",
    "tests.support.core_roles",
    "tests.support.etcd_accounts",
    "tests.support.etcd_shop",
    "tests.support.joining_machine",
)

SUITE_TIMEOUT_S = {
    "unit": 60,
    "properties": 120,
    "scenarios": 60,
    "contracts": 120,
    "tidy": 120,
    "security": 120,
    "simulation": 300,
    "integration": 300,
    "released": 480,
}
"""The time after which a test counts as hanging, even on a busy machine. A single process runs the suites in this
order.
"""

LONGEST_EXTENDED = ("test_drill_for_keys.py", "test_drill_for_settings.py", "test_cluster_page.py")
"""The second tier starts with these files, because each keeps one worker busy for a large part of the run."""

USING_FREE_PORTS = (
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
"""The prefixes of the integration files that can share a network with other tests, because they use free ports or an
address of their own.
"""
OWN_NETWORKS = own_network.available()
"""Whether each worker has a network of its own, so that all files may run concurrently."""
PROGRAMS_OF_MARKER = {
    "etcd": ("etcd",),
    "programs": ("nginx", "redis-server"),
    "patroni": ("patroni", "psql"),
    "haproxy": ("haproxy",),
    "rq": ("rq",),
    "uwsgi": ("uwsgi_python3",),
    "rsyslog": ("rsyslogd", "openssl"),
    "podman": ("podman", "podman-compose", "runc", "busybox"),
    "packaging": ("dpkg-deb", "rpmbuild", "lintian", "ansible-playbook"),
    "prometheus": ("prometheus", "promtool"),
    "alertmanager": ("prometheus-alertmanager",),
}
ON_LOOPBACK = ("test_api_server.py", "test_cli_process.py", "test_joining.py", "test_kv_system.py")
"""The integration files that also have tests for `make test` or `make test-slow`."""
SLOW = tuple(
    f"tests/{line}"
    for line in pathlib.Path(__file__).with_name("slow.txt").read_text(encoding="utf-8").splitlines()
    if line and not line.startswith("#")
)
"""The files and folders that `make test-slow` runs instead of `make test`."""
ON_REAL_CLOCK = ("contracts", "security", "integration")
"""The suites in which a stall of a busy machine could trigger a timeout of the product, as in any test with etcd."""
LONG_TIMEOUTS_S = {
    "dials": {"tiercast.common.limits.DIAL_TIMEOUT_S": 60.0},
    "store": {
        "coordinator.store.backends.etcd.gateway.CALL_S": 60.0,
        "coordinator.store.backends.etcd.gateway.TURN_S": 60.0,
        "coordinator.store.backends.raft.client_calls.QUORUM_S": 60.0,
        "coordinator.store.backends.raft.client_calls.UNKNOWN_OUTCOME_S": 60.0,
    },
    "leader": {"coordinator.state.leadership.ACTS_S": 400.0, "tiercast.common.limits.LEASE_TTL_S": 600.0},
    # After these timeouts, the Python client would leave its direct connection for HTTPS.
    "client": {"tiercast.direct.CONNECT_S": 10.0, "tiercast.direct_connection.PING_S": 60.0},
    "addresses": {"tiercast.connection.failover.LATE_S": 4.0},
    "calls": {"tiercast.connection.time_limits.FIRST_ATTEMPT_S": 60.0, "tiercast.connection.time_limits.LEAVE_S": 60.0},
}
IN_CI = bool(os.environ.get("CI"))
SEED = 1
FIRST_FAILURES: dict[str, str] = {}
"""The name of the first test that has failed in each file."""
NOT_REACHED = "an earlier test of this story failed: "

# The deadline and the check for slow examples are off, because both depend on the machine's load.
hypothesis.settings.register_profile(
    "repeatable",
    derandomize=True,
    max_examples=100,
    deadline=None,
    suppress_health_check=[hypothesis.HealthCheck.too_slow],
)
hypothesis.settings.register_profile(
    "random", hypothesis.settings.get_profile("repeatable"), derandomize=False, print_blob=True
)
hypothesis.settings.load_profile("repeatable")


def is_worker(config: pytest.Config) -> bool:
    """Return whether this process is a worker of pytest-xdist."""
    return hasattr(config, "workerinput")


def suite_of(nodeid: str) -> str:
    """Return the folder below tests/ that contains a test."""
    parts = pathlib.PurePosixPath(nodeid.partition("::")[0]).parts
    return parts[1] if len(parts) > 2 else ""


def scheduling_group(nodeid: str) -> str:
    """Return a key that is equal for all tests that must run one after another in the same worker."""
    file, suite = nodeid.partition("::")[0], suite_of(nodeid)
    if suite == "released" and os.geteuid() == 0:
        return nodeid  # each has a network namespace of its own
    if file.endswith(("test_chain_stories.py", "test_chain_procedures.py")):
        return nodeid  # each runs in a process of its own
    if suite == "tidy":
        return suite  # these tests share the parsed source files
    if OWN_NETWORKS:
        return file
    uses_fixed_ports = suite == "integration" and not pathlib.PurePosixPath(file).name.startswith(USING_FREE_PORTS)
    return suite if uses_fixed_ports else file


def pytest_addoption(parser: pytest.Parser) -> None:
    text = "the value of the `seed` fixture; a value other than the default also makes Hypothesis draw new examples"
    parser.addoption("--seed", type=int, default=SEED, help=text)
    parser.addoption("--soak", action="store_true", help="also run the tests that are marked `soak`")
    text = "collect only the files of `make test` (quick) or of `make test-slow` (slow); see tests/slow.txt"
    parser.addoption("--costs", type=pathlib.Path, help="write the elapsed and CPU time of each test to this file")
    parser.addoption("--files", choices=("quick", "slow"), help=text)


def pytest_configure(config: pytest.Config) -> None:
    # A shell makes its background jobs ignore SIGINT and SIGQUIT, and the tests' programs would inherit that.
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)
    if signal.getsignal(signal.SIGQUIT) is signal.SIG_IGN:
        signal.signal(signal.SIGQUIT, signal.SIG_DFL)
    if config.option.seed != SEED:
        hypothesis.settings.load_profile("random")
    os.environ["TIERCAST_DEFAULT_USER"] = "root"  # so that the tests' documents work for root and for other users
    os.environ["TIERCAST_QUICK_READINESS"] = "1"
    own_mounts.enter()
    if is_worker(config) and OWN_NETWORKS:
        own_network.enter()
    if config.option.costs is not None:
        config.pluginmanager.register(costs.Meter())
        if not is_worker(config):
            config.pluginmanager.register(costs.Record(config.option.costs))


def pytest_report_header(config: pytest.Config) -> str:
    return f"seed: {config.option.seed} (repeat with --seed {config.option.seed})"


def pytest_xdist_make_scheduler(config: pytest.Config, log: object) -> object:
    """Hand out the scheduling groups in the order of collection. The mark `xdist_group` has no effect here."""
    config.option.loadscopereorder = False
    scheduling = scheduler.LoadScopeScheduling(config, log)
    scheduling._split_scope = scheduling_group
    return scheduling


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
    """Return whether a file starts real servers and is not in `ON_LOOPBACK`."""
    suite = suite_of(file)
    return suite == "released" or (suite == "integration" and pathlib.PurePosixPath(file).name not in ON_LOOPBACK)


def pytest_ignore_collect(collection_path: pathlib.Path, config: pytest.Config) -> bool | None:
    """Apply `--files` before the import of a file, because importing every file takes a minute in a fresh clone."""
    if config.option.files is None or not collection_path.match("test_*.py"):
        return None
    file = collection_path.relative_to(config.rootpath).as_posix()
    speed = "slow" if file.startswith(SLOW) else "quick"
    return True if is_system_file(file) or speed != config.option.files else None


def is_system_test(item: pytest.Item) -> bool:
    """Return whether a test needs root or a system package, or is in a file of system tests."""
    if is_system_file(file_of(item)):
        return True
    return any(item.get_closest_marker(marker) for marker in ("root", *PROGRAMS_OF_MARKER))


@pytest.hookimpl(tryfirst=True)  # before pytest selects by mark
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if not config.option.soak:
        items[:] = [item for item in items if item.get_closest_marker("soak") is None]
    order = list(SUITE_TIMEOUT_S)
    if is_worker(config):
        order.reverse()  # the longest files first, so that no worker is left alone with one at the end
    for item in items:
        suite = suite_of(item.nodeid)
        if suite not in order:
            message = f"{item.nodeid} is in none of the suites {', '.join(order)}"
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
    items.sort(key=lambda item: (not (is_worker(config) and is_longest(item)), order.index(suite_of(item.nodeid))))


def is_longest(item: pytest.Item) -> bool:
    """Return whether a test is among those with which the second tier starts."""
    return item.path.name in LONGEST_EXTENDED and item.get_closest_marker("extended") is not None


def file_of(item: pytest.Item) -> str:
    """Return the path of a test's file."""
    return item.nodeid.partition("::")[0]


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    """Skip the rest of a story after a failure, because each of its tests depends on the previous one."""
    failed_test = FIRST_FAILURES.get(file_of(item))
    if failed_test is not None and item.get_closest_marker("story") is not None:
        pytest.skip(f"{NOT_REACHED}{failed_test}")


def count_skip_as_failure(report: pytest.TestReport | pytest.CollectReport) -> None:
    """Turn a skip into a failure in CI. Pytest also reports an expected failure as skipped, and that report stays."""
    if IN_CI and report.skipped and not hasattr(report, "wasxfail"):
        reason = report.longrepr[2] if isinstance(report.longrepr, tuple) else report.longrepr
        if NOT_REACHED in str(reason):
            return  # the earlier failure has already been counted
        report.outcome = "failed"
        report.longrepr = f"CI does not allow skipped tests: {reason}"


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if report.failed:
        FIRST_FAILURES.setdefault(file_of(item), item.name)
    count_skip_as_failure(report)
    return report


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report() -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    report = yield
    count_skip_as_failure(report)
    return report


@pytest.fixture(scope="session")
def anyio_backend() -> str:
    """Run the tests that are marked `anyio` on asyncio, as the product does."""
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
    is_on_real_clock = suite_of(request.node.nodeid) in ON_REAL_CLOCK or request.node.get_closest_marker("etcd")
    groups = dict(LONG_TIMEOUTS_S) if is_on_real_clock else {}
    for name in {name for mark in request.node.iter_markers("real_timeouts") for name in mark.args}:
        del groups[name]
    with pytest.MonkeyPatch.context() as patch:
        for timeouts in groups.values():
            for constant, timeout_s in timeouts.items():
                patch.setattr(constant, timeout_s)
        yield


@pytest.fixture
def seed(pytestconfig: pytest.Config) -> int:
    """Return the seed of this run. A test that needs several seeds parametrises `seed` itself."""
    return int(pytestconfig.option.seed)
