"""The site relay (role type `ic`), which caches the configuration, serves it to one site and aggregates the acks.

`state_machine` and `timed_relay` decide and do no I/O. `ic` connects them to sockets and the disk, and `relay_keys`
and `relay_etcd` serve published keys. Code that the relay shares with another tier belongs in `propagation` or `hop`.
"""
