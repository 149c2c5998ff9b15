"""The API operations that set, read, rotate and remove secrets. They may start a rollout, so they cannot be in
`mic.secrets`, which the rollout engine imports.
"""
