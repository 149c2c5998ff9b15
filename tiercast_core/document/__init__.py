"""The configuration document: its model, compiler, validation, differences and topology. Everything here follows
from documents alone, and only `reading` performs I/O.
"""
