"""Artifacts at the coordinator: uploads, names, pinning, removal, and which version runs where."""

import datetime as dt
import zoneinfo

import anyio
import msgspec
import pytest

from coordinator.releases.artifacts import catalogue, urgency
from coordinator.releases.backup import export
from coordinator.releases.rollout.rules import decide
from tests.support import artifact_trees, branches
from tiercast.api import artifacts, backups, base, views
from tiercast.common import limits
from tiercast_cli.console.output import artifact_text
from tiercast_core import names
from tiercast_core.artifacts import admission, pack, sources, store
from tiercast_core.hop.artifacts import artifact_cache, download, replication
from tiercast_core.host import disk
from tiercast_core.propagation.protocol import effective, messages

pytestmark = pytest.mark.anyio
Verb, Level, Outcome = base.Verb, messages.Level, messages.Outcome


def using(reference):
    def change(plain):
        plain["schema"] = "tiercast/2"
        plain["templates"]["shop"]["params"]["artifacts"] = {"app": reference}

    return branches.document(change=change)


class System(branches.Chain):
    async def attach(self, folder, tasks):
        self.folder = folder
        uplink = download.DownloadEnv(None, None, lambda: download.ArtifactSources(b"", ()), self.world.clock)
        self.artifact_cache = artifact_cache.ArtifactCache(
            store.Store(folder / "store"), uplink, tasks.start_soon, artifact_trees.in_this_process
        )
        await catalogue.load_records(self.ctx, self.artifact_cache)

    def packed(self, text):
        folder = self.folder / text
        source = sources.read(folder if folder.exists() else artifact_trees.write_tree(folder, {"v": text.encode()}))
        path = artifact_trees.write_pack(self.folder / "pack", source)
        return artifact_trees.digest_of(source), pack.read_pack_id(path), path.read_bytes()

    async def put(self, name, text):
        digest, pack_id, data = self.packed(text)
        await self.ask(Verb.ARTIFACT_UPLOAD, artifacts.UploadPart(pack=pack_id, size=len(data), data=data))
        return await self.ask(Verb.ARTIFACT_PUT, artifacts.Put(name=name, digest=digest, pack=pack_id))

    async def remove(self, name):
        return (await self.ask(Verb.ARTIFACT_REMOVE, artifacts.Named(name=name)))[0]

    async def names(self):
        return [one["name"] for one in (await self.ask(Verb.ARTIFACTS, None))[1]["artifacts"]]

    def report(self, server, pointer, outcome, code, running):
        role = messages.RoleAck(f"shop{server}", Level.ACCEPTED, outcome, code, "40%", artifacts=(running,))
        self._acks += 1
        version = effective.version(self.target, pointer)
        epoch = names.Epoch(1, self._acks)
        ack = messages.AckState(version, pointer.digest, Level.ACCEPTED, outcome, epoch, code, "40%", (role,))
        self.tree.say(self.agents[server].id, msgspec.structs.replace(ack, max_protocol=messages.PROTOCOL))


@pytest.fixture
async def system(tmp_path):
    async with anyio.create_task_group() as tasks:
        chain = await System().open()
        await chain.attach(tmp_path, tasks)
        for version in "12":
            assert (await chain.put(f"shop/{version}", version))[0] == ""
        yield chain


async def test_a_name_never_means_other_content_even_after_its_removal_and_a_failover(system):
    assert (await system.put("shop/1", "1"))[1]["unchanged"]
    assert (await system.put("shop/1", "other"))[0] == "conflict"
    assert await system.remove("shop/1") == ""
    await system.fail_over()
    await catalogue.load_records(system.ctx, system.artifact_cache)
    assert await system.names() == ["shop/2"]
    assert (await system.put("shop/1", "other"))[0] == "conflict"
    assert (await system.put("shop/1", "1"))[0] == ""


async def test_an_upload_resumes_and_is_checked_against_the_announced_digest(system):
    digest, pack_id, data = system.packed("3")
    for offset, part, received in (
        (0, data[:40], 40),
        (0, data[:40], 40),
        (50, data[50:], 40),
        (40, data[40:], len(data)),
    ):
        request = artifacts.UploadPart(pack=pack_id, size=len(data), offset=offset, data=part)
        assert (await system.ask(Verb.ARTIFACT_UPLOAD, request))[1] == {"received": received}
    assert (await system.ask(Verb.ARTIFACT_PUT, artifacts.Put(name="x", digest="0" * 64, pack=pack_id)))[0] == "usage"
    assert (await system.ask(Verb.ARTIFACT_PUT, artifacts.Put(name="x", digest=digest)))[1]["state"] == "missing"
    assert (await system.ask(Verb.ARTIFACT_UPLOAD, artifacts.UploadPart(pack="../x", size=1)))[0] == "usage"
    assert (await system.ask(Verb.ARTIFACT_UPLOAD, artifacts.UploadPart(pack=pack_id, size=2**50)))[0] == "too_large"
    assert (await system.put("../x", "3"))[0] == "usage"


async def test_an_upload_that_no_majority_has_gets_no_name(system, monkeypatch):
    async def nobody_responds(_uplink, peers, _keep, needed):
        assert (len(peers), needed) == (2, 1)
        return 0, dict.fromkeys(peers, "it does not respond")

    first = system.ctx.state.expanded.by_type["mic"][0]
    mics = (first, *(msgspec.structs.replace(first, name=f"mic{name}", server=name) for name in ("a1", "b1")))
    expanded = msgspec.structs.replace(system.ctx.state.expanded, by_type={"mic": mics})
    system.ctx.state = msgspec.structs.replace(system.ctx.state, expanded=expanded)
    monkeypatch.setattr(replication, "replicate_to_peers", nobody_responds)
    assert (await system.put("shop/3", "3"))[0] == "no_quorum"
    assert await system.names() == ["shop/1", "shop/2"]


async def test_uploading_the_same_content_repairs_a_damaged_copy(system):
    digest = system.packed("1")[0]
    artifact_trees.overwrite(system.artifact_cache.store.files(digest) / "v", b"rot")
    assert (await system.ask(Verb.ARTIFACT_DOWNLOAD, artifacts.Download(name="shop/1")))[0] == "not_found"
    assert (await system.put("shop/1", "1"))[1]["artifact"]["available"]
    assert (system.artifact_cache.store.files(digest) / "v").read_bytes() == b"1"


async def test_a_document_is_pinned_and_rejected_if_its_artifact_is_unknown_different_or_removed(system):
    assert (await system.apply(using("shop/9")))[0] == "not_found"
    assert (await system.apply(using(f"shop/1@sha256:{'0' * 64}")))[0] == "refused"
    first = (await system.apply(using("shop/1"), at_once=True))[1]["version"][1]
    pinned = system.ctx.state.document.templates["shop"].params["artifacts"]
    assert pinned == {"app": f"shop/1@sha256:{system.packed('1')[0]}"}
    assert (await system.apply(using("shop/1")))[1]["unchanged"]
    assert await system.remove("shop/1") == "refused"
    await system.apply(using("shop/2"), at_once=True)
    await system.run(10)
    assert await system.remove("shop/1") == ""
    assert (await system.ask(Verb.ROLLBACK, base.Rollback(to=first)))[0] == "not_found"


async def test_roles_show_the_version_that_really_runs_and_keep_it_from_removal(system):
    await system.apply(using("shop/1"), at_once=True)
    await system.run(10)
    old = system.ctx.state.document.templates["shop"].params["artifacts"]["app"]
    system.agents["a1"].line_is_up = False
    await system.run(2)
    await system.apply(using("shop/2"), at_once=True)
    await system.run(10)
    system.report("b1", system.target.active, Outcome.FAILED, "crash_loop", old)
    system.report("d1", system.target.active, Outcome.OK, messages.ARTIFACT_PENDING, old)
    counts = (await system.ask(Verb.ROLES, views.Roles()))[1]["artifacts"]
    assert artifact_text.versions(counts) == "shop/1: 1 offline, 1 fell back, 1 updating; shop/2: 3 roles"
    sites = (await system.ask(Verb.ARTIFACT_STATUS, artifacts.Named(name="shop/2")))[1]["sites"]
    assert [site["waiting"] for site in sites] == [{"offline": 1}, {"failed": 1}, {"downloading": 1}]
    assert await system.remove("shop/1") == "refused"


async def test_a_download_may_outlast_the_deadline_of_a_stage(system):
    await system.apply(using("shop/1"), at_once=True)
    await system.run(10)
    old = system.ctx.state.document.templates["shop"].params["artifacts"]["app"]
    assert (await system.apply(using("shop/2"), stages=("site:a", "rest")))[0] == ""
    await system.run(2)
    await system.reconcile()
    for _ in range(4):
        for server in ("a1", "a2"):
            system.report(server, system.target.prepared, Outcome.OK, messages.ARTIFACT_PENDING, old)
        system.world.clock.now += decide.DEADLINE_S / 2
        await system.reconcile()
    view = await system.view()
    assert (view["state"], view["stage"], view["downloads"]) == ("running", 1, {"a": "40%"})


async def test_a_renamed_role_keeps_running_until_its_artifact_has_arrived(system):
    def rename(plain):
        plain["schema"] = "tiercast/2"
        plain["templates"]["shop"]["params"]["artifacts"] = {"app": "shop/2"}
        plain["roles"]["till"] = plain["roles"].pop("shopa2")
        plain["structure"]["a"]["a2"] = ["till"]

    assert (await system.apply(using("shop/1")))[1]["staged"] is False
    await system.run(10)
    active, system.download = system.target.active, "downloading 40% (shop/2)"
    assert (await system.apply(branches.document(change=rename)))[1]["staged"] is True
    await system.run(300, tick_s=60.0)
    assert (system.target.active, "downloading 40%" in (await system.view())["reason"]) == (active, True)
    system.download = ""
    await system.run(10)
    assert (system.record.state, "till" in system.ctx.state.document.roles) == ("done", True)


async def test_the_sites_of_earlier_stages_download_first_but_not_before_a_repair(system):
    await system.apply(using("shop/1"), at_once=True)
    await system.run(10)
    await system.apply(using("shop/2"), stages=("site:d", "site:a", "rest"))
    old, new = system.packed("1")[0], system.packed("2")[0]
    assert [urgency.rank(system.ctx, site, new).stage for site in "dab"] == [0, 1, 2]
    assert urgency.rank(system.ctx, "b", old) == admission.Rank()


@pytest.mark.parametrize("stages", [(), ("site:b", "rest")])
async def test_the_site_whose_window_opens_next_downloads_first(system, stages):
    await system.apply(using("shop/1"), at_once=True)
    await system.run(10)
    hour = dt.datetime.fromtimestamp(system.world.clock.wall(), zoneinfo.ZoneInfo("Asia/Tokyo")).hour
    window = f"{(hour + 2) % 24:02}:00-{(hour + 4) % 24:02}:00"
    assert (await system.apply(using("shop/2"), stages=stages, window=window))[0] == ""
    tokyo, berlin = (urgency.rank(system.ctx, site, system.packed("2")[0]) for site in "da")
    assert 3600 < tokyo.needed_at - system.world.clock.wall() <= 7200
    assert tokyo < berlin


async def test_an_artifact_is_unused_only_if_no_kept_revision_and_no_server_has_it(system, monkeypatch):
    async def unused():
        return (await system.ask(Verb.ARTIFACTS, artifacts.ListArtifacts(find_unused=True)))[1]["unused"]

    await system.put("shop/3", "3")
    await system.apply(using("shop/1"), at_once=True)
    await system.run(10)
    old = system.ctx.state.document.templates["shop"].params["artifacts"]["app"]
    await system.apply(using("shop/2"), at_once=True)
    await system.run(10)
    assert await unused() == ["shop/3"]
    monkeypatch.setattr(limits, "REVISIONS_KEPT", 1)
    for name in ("shop/3", "shop/2", "shop/3"):
        await system.apply(using(name), at_once=True)
        await system.run(10)
    assert "shop/1" in await unused()
    system.report("b1", system.target.active, Outcome.FAILED, "crash_loop", old)
    assert "shop/1" not in await unused()


async def test_a_backup_and_a_download_leave_no_pack_behind(system):
    async def snapshot(path):
        return await anyio.Path(path).write_bytes(b"store")

    folder = system.folder / "backups"
    await export.enable_backups(system.ctx, export.Source(disk.DirectoryDisk(system.folder), folder, snapshot))
    begun = (await system.ask(Verb.BACKUP_BEGIN, backups.Begin()))[1]
    first, second = (one["digest"] for one in begun["artifacts"])
    system.artifact_cache.store.mark_damaged(first)
    for part, state in {
        backups.INCREMENT + first: backups.MISSING,
        backups.INCREMENT + second: backups.READY,
        first: backups.MISSING,
        second: backups.READY,
    }.items():
        chunk = (await system.ask(Verb.BACKUP_READ, backups.Read(begun["id"], part, 0, 1000)))[1]
        assert (chunk["state"], bool(chunk["data"])) == (state, state == backups.READY)
    outside = backups.Read(begun["id"], f"{backups.INCREMENT}../{begun['id']}", 0, 1000)
    assert (await system.ask(Verb.BACKUP_READ, outside))[0] == "not_found"
    assert (await system.ask(Verb.BACKUP_FINISH, backups.Finish(begun["id"])))[0] == ""
    await system.put("shop/3", "3")
    assert (await system.ask(Verb.ARTIFACT_DOWNLOAD, artifacts.Download(name="shop/3")))[1]["data"]
    await system.artifact_cache.remove_unused(lambda _held: [])
    assert store.listing(folder) == store.listing(system.artifact_cache.store.packs) == []
