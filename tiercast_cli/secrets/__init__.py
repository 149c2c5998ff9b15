"""The `tiercast secret` commands."""
