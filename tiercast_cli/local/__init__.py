"""The commands that act on this machine instead of sending a request to the API."""
