"""The rules for accounts: scopes, login rate limits, single sign-on and password hashing. The API operations that
store accounts belong in `coordinator.accounts`.
"""
