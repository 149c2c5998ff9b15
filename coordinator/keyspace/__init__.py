"""Enforces the rules for users' keys: permissions, quota, rate limits and transactions."""
