"""Cryptography and identities: signatures, the certificate authority, TLS, tokens, password hashes and the
encryption of secrets and backups.
"""
