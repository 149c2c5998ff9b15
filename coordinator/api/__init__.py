"""The HTTP API, the etcd API and the web UI. This package translates requests and responses. Decisions belong in
the package of their subject, and the types that clients share in `tiercast.api`.
"""
