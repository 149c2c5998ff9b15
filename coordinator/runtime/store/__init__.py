"""Manages the coordinator's store on this machine: its backend, files, members, snapshots and recovery."""
