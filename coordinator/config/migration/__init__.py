"""Plans migrations (changes that need several steps) by deriving the next step from the active document and the
goal. The module is pure.
"""
