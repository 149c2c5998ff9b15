"""The child's side of a hop: finds a parent, subscribes to it, and accepts the objects that it offers."""
