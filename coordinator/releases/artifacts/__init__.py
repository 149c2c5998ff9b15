"""Handles artifacts on the coordinator. This package stores uploaded artifacts under their names, records their
digests in documents, and reports which roles run them.
"""
