"""Describes rollouts and forecasts their restarts for API responses. Nothing in this package commits to the store."""
