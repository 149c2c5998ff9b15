"""The entry points of a server's processes, and the `tiercast server` commands that need no coordinator."""
