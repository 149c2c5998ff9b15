"""Converts the coordinator's responses to HTTP status codes, headers and problem documents."""
