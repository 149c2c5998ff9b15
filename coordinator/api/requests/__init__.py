"""Converts the path, query, headers and body of an HTTP request into a request for the coordinator."""
