"""Changes the store's membership, moving the store to other servers while the system is running."""
