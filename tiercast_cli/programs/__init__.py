"""The commands for programs and jobs: logs, restarts, runs, switchovers and remote access."""
