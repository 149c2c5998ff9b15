"""Checks and converts what earlier releases have left on a server. It writes only what 0.12.0 can read or ignore."""
