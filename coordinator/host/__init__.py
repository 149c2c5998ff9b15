"""What a process of any tier needs from its machine: settings, logs, metrics, the clock, the disk and the terminal."""
