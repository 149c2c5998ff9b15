"""The built-in role types `process`, `job` and `greeter`, with their parameters."""
