"""Plans migrations, which are changes that need several steps. Each step is derived from the active document and
the goal (the document that the user wants to apply). The package does no I/O.
"""
