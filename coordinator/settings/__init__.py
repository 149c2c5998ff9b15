"""The coordinator's operations for settings: checks against a schema, and the reports of programs."""
