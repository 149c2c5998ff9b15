"""The commands that show the state of the system: status, lists, events and notifications."""
