"""Starts, tracks and stops the worker processes of a server."""
