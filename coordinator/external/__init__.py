"""Connects the coordinator to services outside the system: identity providers, webhooks and mail servers."""
