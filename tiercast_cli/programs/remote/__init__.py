"""The commands that reach into a server: `tiercast exec`, `cp` and `port-forward`."""
