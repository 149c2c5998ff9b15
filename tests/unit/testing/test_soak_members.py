"""The soak test of the store's members finds its commands in the manual."""

from tests.soak import members


def test_each_step_names_its_members_and_applies_its_document():
    for file, mics, lines in members.read_steps():
        (listed,) = (line.words[3] for line in lines if line.words[:3] == ("store", "members", "--set"))
        joining = [line.server for line in lines if line.words[:2] == ("store", "join")]
        assert [one.partition("=")[0] for one in listed.split(",")] == ["c1", *joining] == list(members.PLACES)[:mics]
        assert lines[-1].words == ("apply", file)
