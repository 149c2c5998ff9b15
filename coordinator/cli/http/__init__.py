"""Sends requests to the API over HTTPS, and retries failed connections."""
