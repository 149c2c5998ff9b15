"""The coordinator's side of `tiercast exec` and `tiercast cp`."""
