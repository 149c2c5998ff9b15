"""Responses about artifacts for `fake_mic`."""

from tiercast.api import artifacts, base

SHOP = artifacts.Artifact("shop/2", "c" * 64, 120, 3_000_000, "ann", 1_700_000_000.0, roles=2)
NORTH = artifacts.SiteUse("north", {"running": 2}, {"downloading": 1}, "downloading 40%, about 3 min (shop/2)")

GOOD = {
    base.Verb.ARTIFACTS: artifacts.Artifacts((SHOP,)),
    base.Verb.ARTIFACT_STATUS: artifacts.ArtifactStatus(SHOP, (NORTH,)),
    base.Verb.ARTIFACT_UPLOAD: artifacts.Received(1024),
    base.Verb.ARTIFACT_PUT: artifacts.Stored(artifacts.STORED, SHOP, copies=1),
    base.Verb.ARTIFACT_DOWNLOAD: artifacts.Content(SHOP.digest, "d" * 64, 4, b"pack"),
    base.Verb.ARTIFACT_REMOVE: SHOP,
}
