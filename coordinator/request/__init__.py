"""The steps of every request: authentication, permissions, idempotency, and the transaction that changes state."""
