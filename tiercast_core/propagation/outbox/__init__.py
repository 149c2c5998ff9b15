"""The pure logic of the keys that travel from a server to the store: reported keys and outbox entries.

A server signs its batches and the coordinator signs its receipts, so a relay can forge neither. The coordinator stores
each server's position in the same transaction as the entries. The server learns that position from every receipt, and
never relies on its own memory of what it has sent.
"""
