"""Fetches the artifacts, secrets and bundles that a server's revisions need."""
