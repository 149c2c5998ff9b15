"""The stream on which reported keys and outbox entries travel from a server, through a site relay, to the
coordinator.
"""
