"""The HTTP server of a web role. It forwards requests to the coordinator, caches responses and streams events."""
