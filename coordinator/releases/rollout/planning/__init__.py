"""Reads the state of the system to plan, check and observe a release. Nothing in this package commits to the store."""
