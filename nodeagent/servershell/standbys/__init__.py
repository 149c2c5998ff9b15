"""Lets a server vote on the active instance of each standby group, and tells its instances what to be."""
