"""Prepares the JSON Schemas of `keys.schemas`, and checks keys against them. The code is pure."""
