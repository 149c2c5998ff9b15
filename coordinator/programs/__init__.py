"""The API operations for the programs that roles run: status, logs and restarts."""
