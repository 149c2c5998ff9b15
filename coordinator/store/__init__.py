"""The key-value store with etcd's semantics: its commands, its pure state machine and its interface (`port`). The
meaning of the coordinator's keys belongs in `mic.state`.
"""
