"""A coordinator with servers to which it can roll out a release of Tiercast."""

import anyio
import anyio.to_thread
import msgspec
import pytest

from coordinator.releases.artifacts import catalogue
from distribution import wheels
from tests.released import releases
from tests.support import artifact_trees, branches, small_releases
from tiercast.api import artifacts, base, compatibility, upgrades
from tiercast_core.artifacts import pack, release, store
from tiercast_core.document import release_labels
from tiercast_core.hop.artifacts import artifact_cache, download

Verb = base.Verb
PLATFORM = wheels.Platform("riscv64", "3.12")


class System(branches.Chain):
    """All servers except those in `unmanaged` were installed from a release."""

    unmanaged = ("b2",)

    async def attach(self, folder, tasks):
        uplink = download.DownloadEnv(None, None, lambda: download.ArtifactSources(b"", ()), self.world.clock)
        self.folder = folder
        self.artifact_cache = artifact_cache.ArtifactCache(
            store.Store(folder / "store"), uplink, tasks.start_soon, artifact_trees.in_this_process
        )
        await catalogue.load_records(self.ctx, self.artifact_cache)

    def _ack(self, agent):
        platform = "" if agent.name in self.unmanaged else str(PLATFORM)
        return msgspec.structs.replace(super()._ack(agent), platform=platform)

    async def downgrade_command(self):
        _, response = await self.ask(Verb.DOWNGRADE, compatibility.CheckDowngrade(release=releases.PREVIOUS.version))
        assert response["obstacles"] == [], "scripts run the check before a rollback"
        command = response.get("command", "")
        assert not command or command in response["warnings"][-1]
        return command

    async def upload(self, version, **described):
        source, description = release.load_from_folder(
            small_releases.folder(self.folder, version, platform=PLATFORM, **described)
        )
        path = artifact_trees.write_pack(self.folder / "pack", source)
        pack_id, data = pack.read_pack_id(path), path.read_bytes()
        await self.ask(Verb.ARTIFACT_UPLOAD, artifacts.UploadPart(pack=pack_id, size=len(data), data=data))
        put = artifacts.Put(name=description.name, digest=artifact_trees.digest_of(source), pack=pack_id)
        assert (await self.ask(Verb.ARTIFACT_PUT, put))[0] == ""

    async def upgrade(self, version="", **options):
        result = await self.ask(Verb.UPGRADE, upgrades.Upgrade(version=version, stage_s=0.0, **options))
        await self.run(20)
        return result

    @property
    def release(self):
        return release_labels.version(release_labels.current(self.ctx.state.document))


@pytest.fixture
async def system(tmp_path):
    async with anyio.create_task_group() as tasks:
        chain = await System().open()
        await chain.attach(tmp_path, tasks)
        yield chain
        tasks.cancel_scope.cancel()
