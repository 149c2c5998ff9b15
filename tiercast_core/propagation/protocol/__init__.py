"""The protocol between a parent and a child: its frames and signed objects, their encoding, and their limits."""
