"""Lets the constructor of a msgspec struct accept the released names of its fields."""

import msgspec


class RenamedFields(msgspec.StructMeta):
    """The metaclass of a struct that has entries in `coordinator/_former/keywords.txt`.

    msgspec constructs a struct without `__init__`, and its own metaclass cannot be changed, so the translation needs
    this one. Encoding and decoding are not affected.
    """
