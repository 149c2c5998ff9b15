"""Handles the requests and orders that a server receives."""
