"""The data of a renamed role is found, and can be deleted, under the role's current name."""

import pytest

from nodeagent.supervision import shared_data, state_links
from tiercast import errors
from tiercast.common import settings
from tiercast_cli.local.agent import clean


def start(state, role, identity):
    state.mkdir(exist_ok=True)
    state_links.record_names(state, {identity: role})
    return state_links.create_directory(state, identity)


@pytest.fixture
def layout(tmp_path):
    """The role db has been renamed to sales."""
    result = settings.ServerDirectoryLayout(tmp_path)
    folder = start(result.state, "db", "db")
    (folder / "files" / "db").mkdir(parents=True)
    (folder / "data").write_text("receipts")
    assert start(result.state, "sales", "db") == folder
    return result


def test_only_the_current_name_leads_to_the_data(layout):
    assert (layout.state / "sales" / "data").read_text() == "receipts"
    start(layout.state, "orders", "db")
    assert sorted(path.name for path in layout.state.glob("[!.]*")) == ["db", "orders"]


def test_a_new_role_does_not_follow_the_link_of_an_earlier_role_of_its_name(layout):
    assert not list(start(layout.state, "sales", "sales").iterdir())
    assert (layout.state / "db" / "data").exists()


def test_a_link_that_a_user_has_made_stays(layout):
    (layout.state / "own").symlink_to("db")
    assert (start(layout.state, "own", "own") / "data").exists()
    start(layout.state, "db", "db")
    assert (layout.state / "own").is_symlink()


def test_a_shared_file_is_handed_over_to_a_renamed_role(layout):
    (layout.state / "old").mkdir()
    (layout.state / "old" / "shared").write_text("prices")
    shared_data.replace_link(layout.state / "db" / "shared", layout.state / "old" / "shared")
    shared_data.move_shared_files_out(layout.state, "old", {"db"})
    assert (layout.state / "db" / "shared").read_text() == "prices"


@pytest.mark.parametrize("name", ["sales", "db"])
def test_server_clean_knows_a_renamed_role_by_both_names(layout, name):
    with pytest.raises(errors.InUseError):
        clean.delete_removed_role_data(layout, name, frozenset({"sales", "db"}), sure=True)
    assert clean.format_leftover_table(layout, frozenset()).split()[0] == "sales"
    clean.delete_removed_role_data(layout, name, frozenset(), sure=True)
    assert not list(layout.state.glob("[!.]*"))


def test_a_role_that_an_earlier_release_has_renamed_gets_no_link_but_can_be_cleaned_by_its_name(tmp_path):
    layout = settings.ServerDirectoryLayout(tmp_path)
    (layout.state / "db" / "files" / "db").mkdir(parents=True)
    start(layout.state, "sales", "db")
    assert not (layout.state / "sales").exists()
    clean.delete_removed_role_data(layout, "sales", frozenset(), sure=True)
    assert not (layout.state / "db").exists()
