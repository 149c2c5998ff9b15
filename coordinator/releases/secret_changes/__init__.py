"""The API operations that set, read, rotate and remove secrets. They may start a rollout, so they cannot be in
`coordinator.secrets`, which the rollout engine imports.
"""
