"""Serves the users' keys through etcd's v3 API, so that etcdctl and existing etcd clients work with Tiercast.

This package only translates requests and responses. The package `coordinator.keys` implements and authorizes the
operations. The active coordinator loads this package only if the coordinator's role sets `etcd_port`. The package
requires Tiercast to be installed with the extra `[etcd-api]`.
"""
