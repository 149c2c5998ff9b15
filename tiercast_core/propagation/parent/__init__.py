"""The parent's side of a hop: authorizes children, offers them the objects that they lack, and keeps their acks."""
