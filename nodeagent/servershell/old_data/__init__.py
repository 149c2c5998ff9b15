"""Checks and converts what earlier releases have left on a server."""
