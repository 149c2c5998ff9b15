"""Migrations (changes that need several steps): their API operations and the task that runs them."""
