"""A backup or a bundle that lacks something is written, but its command fails."""

import msgspec
import pytest

from tests.support import fake_mic, fake_mic_backups, terminal
from tiercast.api import backups, base

Verb = base.Verb


@pytest.fixture
def cli(tmp_path):
    return terminal.Terminal(tmp_path)


@pytest.mark.parametrize("is_complete", [True, False])
def test_an_archive_without_the_content_of_an_artifact_is_neither_a_success_nor_intact(cli, tmp_path, is_complete):
    (tmp_path / "passphrase").write_text("four quite random words\n")
    archive = (str(tmp_path / "hq.tcb"), "--passphrase-file", str(tmp_path / "passphrase"))
    good, artifacts = fake_mic_backups.GOOD, () if is_complete else (backups.Artifact("shop/2", "a" * 64, 10),)
    cli.system.answers[Verb.BACKUP_BEGIN] = msgspec.structs.replace(good[Verb.BACKUP_BEGIN], artifacts=artifacts)
    cli.system.answers[Verb.BACKUP_READ] = [good[Verb.BACKUP_READ], backups.Chunk(backups.MISSING)]
    created, verified = cli.run("backup", "create", "-o", *archive), cli.run("backup", "verify", *archive)
    for done in (created, verified):
        assert (done.exit, "lacks the content of shop/2" in done.stderr) == ((0, False) if is_complete else (10, True))
    is_recorded = any(verb == Verb.BACKUP_FINISH for verb, _request in cli.system.requests)
    assert is_recorded == ("is intact" in verified.out) == is_complete


@pytest.mark.parametrize(("reasons", "code"), [((), 0), (("the bundle has no secrets for n1",), 5)])
def test_a_bundle_without_its_secrets_is_written_but_fails(cli, tmp_path, reasons, code):
    cli.system.answers[Verb.BUNDLE] = msgspec.structs.replace(
        fake_mic.GOOD[Verb.BUNDLE], warnings=reasons, artifacts=()
    )
    done = cli.run("bundle", "create", "--site", "north", "-o", str(tmp_path / "north.bundle"))
    assert (done.exit, (tmp_path / "north.bundle").exists()) == (code, True)
    assert all(reason in done.stderr for reason in reasons)
