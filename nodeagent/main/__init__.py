"""The entry points of a server's processes, and the work behind the local `tiercast server` commands."""
