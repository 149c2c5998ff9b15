"""The code of the previous release reads and writes the same configuration cache as this version."""

import json
import pathlib
import subprocess

import pytest

from tests.released import releases
from tests.support import cache_writer, released_program, torn_files
from tests.support.cache_writer import open_cache, store, summary

pytestmark = pytest.mark.system
DAMAGED = [None, ["newest"]]


@pytest.fixture(scope="module")
def run_release(tmp_path_factory):
    """Return a function with which the release opens a cache and stores revisions. It returns the first summary."""
    place = tmp_path_factory.mktemp("release")
    python = released_program.install(place, releases.PREVIOUS.commit).with_name("python")
    origin = [python, "-I", "-c", "import coordinator; print(coordinator.__file__)"]
    assert subprocess.check_output(origin, text=True).startswith(str(place))
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    source = pathlib.Path(cache_writer.__file__).read_text(encoding="utf-8")
    with subprocess.Popen([python, "-I", "-c", source], text=True, **pipes) as process:

        def run(directory, *revisions):
            print(json.dumps([str(directory), *revisions]), file=process.stdin, flush=True)
            return json.loads(process.stdout.readline())

        yield run


def test_each_version_starts_from_the_last_revision_of_the_other(run_release, tmp_path):
    run_release(tmp_path, 1, 2, 3, 4)
    for last, size_bytes in ((4, 300), (12, 5000), (20, 60_000), (28, 100_000)):
        cache = open_cache(tmp_path)
        assert summary(cache) == [last, []]
        for revision in range(last + 1, last + 6):
            store(cache, revision, size_bytes=size_bytes)
            assert run_release(tmp_path) == [revision, []]
        run_release(tmp_path, last + 6, last + 7, last + 8)
    assert summary(open_cache(tmp_path)) == [36, []]


@pytest.mark.parametrize("revision", [4, 5])
def test_the_release_never_starts_from_less_than_was_acknowledged(run_release, tmp_path, revision):
    cache, newest = open_cache(tmp_path), tmp_path / "newest"
    store(cache, *range(1, revision))
    before = newest.read_bytes()
    store(cache, revision)
    after = newest.read_bytes()
    cases = [(content, revision - 1) for content in torn_files.torn(before, after)]
    cases += [(content, revision) for content in torn_files.damaged(after).values()]
    for content, acknowledged in cases:
        newest.write_bytes(content)
        assert run_release(tmp_path) in (DAMAGED, [acknowledged, []], [revision, []])
        newest.write_bytes(content)
        if (started := summary(open_cache(tmp_path))) != DAMAGED:  # this version may now acknowledge that revision
            assert run_release(tmp_path) == started
