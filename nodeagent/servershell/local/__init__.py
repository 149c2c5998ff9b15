"""Serves the configuration and the published keys to the programs on a server."""
