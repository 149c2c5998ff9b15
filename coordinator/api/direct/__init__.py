"""Serves the key-value API on direct connections, which bypass the web role."""
