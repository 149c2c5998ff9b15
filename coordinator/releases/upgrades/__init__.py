"""Installs, upgrades and downgrades Tiercast itself. Releases of users' applications belong in `releases.artifacts`."""
