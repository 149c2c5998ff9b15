"""The `tiercast kv` commands, which work with the key-value store."""
