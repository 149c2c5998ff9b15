"""Builds the responses to read-only requests: status, lists and events."""
