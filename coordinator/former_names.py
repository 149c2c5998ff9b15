"""The released names that were changed within their module or class. `renamed` keeps them usable.

Each key is the current name of a module. Its value lists `old=new` for a name of the module, and `Class.old=new` for a
method or an attribute, with the current name of the class. Every process loads this table, so a module's entries are
one string, which takes less memory than a mapping.
"""

BY_MODULE: dict[str, str] = {}
