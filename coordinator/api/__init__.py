"""The HTTP API, the etcd API and the web UI. This package translates requests and responses. Decisions belong in
`mic`, and the types that clients share in `apitypes`.
"""
