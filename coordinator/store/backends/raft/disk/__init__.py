"""The files of a Raft member: its journal, its snapshots, and recovery from them."""
