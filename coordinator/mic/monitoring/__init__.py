"""Metrics, and traces that show how long a rollout took at each tier."""
