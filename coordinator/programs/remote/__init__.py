"""The coordinator's side of `tiercast exec`, `cp` and `port-forward`."""
