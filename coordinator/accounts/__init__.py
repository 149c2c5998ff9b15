"""Manages the accounts of users and programs: logins, tokens, domains and the audit log."""
