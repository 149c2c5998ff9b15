"""Serves the users' keys through etcd's v3 API, so that etcdctl and existing etcd clients work with Tiercast.

This package only translates; `mic.kv` implements and authorizes the operations. The active coordinator loads it
only if its role sets `etcd_port`, and it needs the extra `[etcd-api]`.
"""
