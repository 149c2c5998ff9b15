"""Compiles a `tiercast/2` source document to the flat document that the rules, the planner and the servers read.

`source` defines the language, `layout` generates the servers and roles of each site, `values` fills in the parameters of
each role, and `flatten` builds the result. The package is pure, and the result does not depend on the order of keys.
"""
