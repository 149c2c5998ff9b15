"""`tiercast artifact`: resumed uploads, verified downloads, and input that is rejected before anything is sent."""

import random

import pytest
from msgspec.structs import replace

from tests.support import artifact_trees, fake_mic_artifacts, terminal
from tiercast import errors
from tiercast.api import artifacts, base
from tiercast_cli.console import exits
from tiercast_core.artifacts import pack, sources

Verb = base.Verb
FILES = {"run": (random.Random(0).randbytes(50_000), 0o755), "now": "run"}


@pytest.fixture
def shell(tmp_path):
    return terminal.Terminal(tmp_path / "home")


@pytest.fixture
def build(tmp_path):
    return artifact_trees.write_tree(tmp_path / "build", FILES)


def test_an_upload_continues_at_the_coordinators_offset_and_survives_a_lost_connection(shell, build, tmp_path):
    data = artifact_trees.write_pack(tmp_path / "pack", sources.read(build)).read_bytes()
    states = (artifacts.Stored(artifacts.MISSING), artifacts.Stored(artifacts.REPLICATING))
    shell.system.answers[Verb.ARTIFACT_PUT] = [*states, fake_mic_artifacts.GOOD[Verb.ARTIFACT_PUT]]
    shell.system.answers[Verb.ARTIFACT_UPLOAD] = [
        artifacts.Received(30_000),
        errors.UnreachableError("no answer"),
        artifacts.Received(len(data)),
    ]
    done = shell.run("artifact", "put", str(build), "--name", "shop/2", typed="\n")
    parts = [(part.offset, part.data) for verb, part in shell.system.requests if verb == Verb.ARTIFACT_UPLOAD]
    assert (done.exit, parts) == (0, [(0, b""), (30_000, data[30_000:]), (30_000, data[30_000:])])
    assert "100%" in done.stderr


@pytest.mark.parametrize(
    "words",
    [("missing",), ("empty",), ("build", "--unpack"), ("build/run", "--unpack"), ("build", "--name", "a b")],
)
def test_bad_input_is_rejected_before_anything_is_sent(shell, build, tmp_path, monkeypatch, words):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "empty").mkdir()
    assert shell.run("artifact", "put", "--name", "shop/2", *words).exit == exits.Exit.USAGE
    assert not shell.system.requests


def test_a_download_is_verified_and_never_overwrites_or_leaves_anything(shell, build, tmp_path):
    source, out = sources.read(build), tmp_path / "downloads/shop"
    path = artifact_trees.write_pack(tmp_path / "pack", source)

    def get(data, folder):
        content = artifacts.Content(artifact_trees.digest_of(source), pack.read_pack_id(path), len(data), data)
        shell.system.answers[Verb.ARTIFACT_DOWNLOAD] = content
        return shell.run("artifact", "get", "shop/2", "-o", str(folder)).exit

    intact = path.read_bytes()
    assert get(intact[:9000] + b"rot" + intact[9003:], out) != 0
    assert not list(out.parent.iterdir())
    assert get(intact, build) == exits.Exit.USAGE
    assert get(intact, out) == 0
    assert artifact_trees.read_tree(out) == FILES


def test_the_status_names_each_site_with_its_progress(shell):
    row = shell.run("artifact", "status", "shop/2").out.splitlines()[-1]
    assert row.split("  ")[0] == "north"
    assert row.endswith(fake_mic_artifacts.NORTH.detail)


def listed(*unused):
    names = ("shop/1", "shop/2", "shop/3")
    return artifacts.Artifacts(tuple(replace(fake_mic_artifacts.SHOP, name=name) for name in names), unused)


@pytest.mark.parametrize(
    ("words", "typed", "responses", "is_ok", "removed"),
    [
        (("--unused", "--yes"), "", [listed("shop/1", "shop/3")], True, ["shop/1", "shop/3"]),
        (("--unused",), "y\n", [listed("shop/1"), listed("shop/1", "shop/3")], True, ["shop/1"]),
        (("--unused",), "y\n", [listed("shop/1", "shop/3"), listed("shop/1")], False, []),
        (("--unused",), "n\n", [listed("shop/1")], True, []),
        (("--unused",), "", [listed("shop/1")], False, []),
        (("--unused",), "", [listed()], True, []),
        (("--unused", "--yes", "shop/2"), "", [listed("shop/1")], False, []),
        ((), "", [listed("shop/1")], False, []),
    ],
)
def test_only_confirmed_artifacts_that_are_still_unused_are_removed(shell, words, typed, responses, is_ok, removed):
    shell.system.answers[Verb.ARTIFACTS] = list(responses)
    done = shell.run("artifact", "rm", *words, typed=typed)
    requests = [request.name for verb, request in shell.system.requests if verb == Verb.ARTIFACT_REMOVE]
    assert (done.exit == 0, requests) == (is_ok, removed)
