"""The commands that install, join, run and inspect this machine's server agent."""
