"""Measures a server, and builds its status and its metrics."""
