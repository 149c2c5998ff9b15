"""The `tiercast server` and `tiercast store` commands that act on this machine's files or on its running
coordinator.
"""
