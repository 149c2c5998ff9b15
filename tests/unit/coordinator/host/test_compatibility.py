"""How a server and a command decide whether the compatibility mode is on."""

import pytest

from coordinator.host import compatibility
from tiercast import errors
from tiercast.common import settings


def test_the_variable_accepts_only_the_known_modes():
    for value, mode in (("0.1\r", "0.1"), ("0.2", "0.2"), ("0.2.0", "0.2"), ("0.3", "0.3"), ("", "")):
        assert compatibility.requested_mode({"TIERCAST_COMPAT": value}) == mode
    with pytest.raises(errors.UsageError):
        compatibility.requested_mode({"TIERCAST_COMPAT": "0.9"})


@pytest.mark.parametrize("ran_0_2", [False, True])
def test_under_a_coordinator_of_0_1_a_server_keeps_the_behaviour_that_it_had(tmp_path, ran_0_2):
    layout = settings.ServerDirectoryLayout(tmp_path)
    files = layout.state / "web" / "files" / "web"
    if ran_0_2:
        files.mkdir(parents=True)
    assert compatibility.decide_and_record_mode(layout, explicit="", published=None) == ("0.2" if ran_0_2 else "0.1")
    files.mkdir(parents=True, exist_ok=True)  # the program has run since then
    assert compatibility.decide_and_record_mode(layout, explicit="", published=None) == ("0.2" if ran_0_2 else "0.1")


def test_a_server_without_programs_shows_by_its_readiness_marks_that_it_ran_0_2(tmp_path):
    layout = settings.ServerDirectoryLayout(tmp_path)
    (layout.nodes / "dc1+ws1@10.0.0.1" / "ready").mkdir(parents=True)
    (layout.nodes / "dc1+ws1@10.0.0.1" / "ready" / "dc1").touch()
    assert compatibility.decide_and_record_mode(layout, explicit="", published=None) == "0.2"
    assert not compatibility.is_server_in_mode_0_1(tmp_path)


@pytest.mark.parametrize(
    ("explicit", "published", "mode"),
    [
        ("", "", ""),
        ("", "0.1", "0.1"),
        ("0.1", "", "0.1"),
        ("0.2", "", "0.2"),
        ("0.2", "0.1", "0.1"),
        ("0.1", "0.2", "0.1"),
    ],
)
def test_a_server_follows_the_older_of_its_own_mode_and_that_of_the_system(tmp_path, explicit, published, mode):
    layout = settings.ServerDirectoryLayout(tmp_path)
    compatibility.decide_and_record_mode(layout, explicit="", published="" if mode else "0.1")
    compatibility.decide_and_record_mode(layout, explicit=explicit, published=published)
    assert compatibility.server_mode(tmp_path) == mode
