"""The drill's checker reports what a promise forbids, and accepts what the operator has requested."""

import time
import types

import pytest

from tests.drill import chain as chains
from tests.drill import promises, record, witnesses

SERVER = "north-a"


@pytest.fixture
def chain(tmp_path):
    """A branch that has been running release 1 without any fault. No process is started."""
    made, branch = chains.Chain("tiercast", tmp_path, verbose=False), chains.Branch("north", 2, 1)
    made.run = lambda *_: types.SimpleNamespace(returncode=0, stdout="[]")
    made.branches["north"] = branch
    made.record.sites["north"] = record.Site([(0.0, "1")], [(0.0, "word")])
    made.clients["north"] = witnesses.Client("north", branch.pair)
    made.writers["north"] = witnesses.Writer("north", branch.pair)
    made.customers["north"] = witnesses.Customer(made.clients["north"], made.writers["north"])
    start(made, "1")
    assert broken(made) == []
    return made


def start(chain, release):
    with (chain.record.journals / SERVER).open("a") as journal:
        journal.write(f"{time.monotonic()} {release} word\n")


def broken(chain):
    return [violation[:2] for violation in promises.check(chain)]


def test_a_shop_must_not_lack_the_password_of_its_database(chain):
    rejection = record.Period(SERVER)
    chain.customers["north"].rejections.append(rejection)
    assert broken(chain) == []
    rejection.start -= 2 * promises.NOTICE_S
    assert [violation[:3] for violation in promises.check(chain)] == ["P10"]


def test_a_lost_write_is_exempt_only_shortly_before_a_failure(chain):
    chain.record.interrupt(SERVER, loses_writes_s=3)
    chain.writers["north"].lost = {"recent": time.monotonic()}
    assert broken(chain) == []
    chain.writers["north"].lost["old"] = time.monotonic() - 60
    assert broken(chain) == ["P1"]


@pytest.mark.parametrize(("lifted", "expected"), [(False, ["P2"]), (True, [])])
def test_a_release_must_wait_for_its_window_unless_the_window_was_lifted(chain, lifted, expected):
    chain.record.sites["north"].releases.append((time.monotonic(), "2"))
    chain.record.sites["north"].closed_windows.append(record.Period("2"))
    if lifted:
        chain.record.lift_windows()
    start(chain, "2")
    assert broken(chain) == expected


def test_a_failed_request_needs_a_fault_or_a_change_without_keep(chain):
    chain.clients["north"].failures.append(time.monotonic())
    assert broken(chain) == ["P2"]
    chain.record.lift_keep(["north"])
    assert broken(chain) == []


def test_a_program_must_not_restart_or_go_back_unasked(chain):
    start(chain, "1")
    assert broken(chain) == ["P3"]
    chain.record.sites["north"].releases.append((time.monotonic(), "2"))
    start(chain, "2")
    start(chain, "1")
    assert broken(chain) == ["P3", "P3"]


@pytest.mark.parametrize(("fallback", "expected"), [("2", []), ("1", ["P3"])])
def test_a_broken_release_may_fall_back_to_the_release_that_ran_before_it(chain, fallback, expected):
    for release in ("2", "3-broken"):
        chain.record.sites["north"].releases.append((time.monotonic(), release))
        start(chain, release)
    start(chain, fallback)
    assert broken(chain) == expected


def test_a_server_without_a_line_must_not_stay_converged(chain):
    listed = f'[{{"server": "{SERVER}", "sync": "converged"}}]'
    chain.run = lambda *_: types.SimpleNamespace(returncode=0, stdout=listed)
    chain.record.unreachable[SERVER] = time.monotonic() - 2 * promises.NOTICE_S
    assert broken(chain) == ["P4"]
