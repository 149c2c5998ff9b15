"""What a process of any tier needs from its machine: logs, metrics, the event loop and the disk."""
