"""The commands that plan, apply and roll back documents, and that manage artifacts, upgrades and backups."""
