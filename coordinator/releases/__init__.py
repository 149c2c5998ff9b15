"""The release engine: revisions of the document, their rollouts, artifacts, upgrades and backups."""
