"""The core roles `mic`, `dc` and `ws`, and the services that they share with `coordinator.ic`."""
