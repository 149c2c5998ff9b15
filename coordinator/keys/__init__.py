"""The operations on the users' keys and leases."""
