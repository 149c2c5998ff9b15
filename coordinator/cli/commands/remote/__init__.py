"""The commands that look into a server: `tiercast exec` and `tiercast cp`."""
