"""How a server and a command decide whether the compatibility mode is on."""

import pytest

from coordinator import errors
from coordinator.host import compatibility, settings


def test_the_variable_accepts_only_the_one_mode():
    assert compatibility.requested({"TIERCAST_COMPAT": "0.1\r"})
    assert not compatibility.requested({"TIERCAST_COMPAT": ""})
    with pytest.raises(errors.UsageError):
        compatibility.requested({"TIERCAST_COMPAT": "0.2"})


@pytest.mark.parametrize("ran_0_2", [False, True])
def test_under_a_coordinator_of_0_1_a_server_keeps_the_behaviour_that_it_had(tmp_path, ran_0_2):
    layout = settings.Layout(tmp_path)
    files = layout.state / "web" / "files" / "web"
    if ran_0_2:
        files.mkdir(parents=True)
    assert compatibility.update_server(layout, explicit=False, published=None) is not ran_0_2
    files.mkdir(parents=True, exist_ok=True)  # the program has run since then
    assert compatibility.update_server(layout, explicit=False, published=None) is not ran_0_2


def test_a_server_without_programs_shows_by_its_readiness_marks_that_it_ran_0_2(tmp_path):
    layout = settings.Layout(tmp_path)
    (layout.nodes / "dc1+ws1@10.0.0.1" / "ready").mkdir(parents=True)
    (layout.nodes / "dc1+ws1@10.0.0.1" / "ready" / "dc1").touch()
    assert not compatibility.update_server(layout, explicit=False, published=None)
    assert compatibility.recorded(tmp_path) is False


@pytest.mark.parametrize(("explicit", "published"), [(False, False), (False, True), (True, False)])
def test_a_server_follows_its_environment_or_else_the_system(tmp_path, explicit, published):
    layout = settings.Layout(tmp_path)
    compatibility.update_server(layout, explicit=not explicit, published=not published)
    compatibility.update_server(layout, explicit=explicit, published=published)
    assert compatibility.on_server(tmp_path) is (explicit or published)
