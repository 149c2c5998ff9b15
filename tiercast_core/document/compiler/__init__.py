"""Compiles a `tiercast/2` source document to the flat document that the rules, the planner and the servers read.

`source` defines the language, `layout` generates the servers and roles of each site, `values` fills in the parameters
of each role, and `flatten` builds the result. The package is pure, and the result does not depend on the order of keys.

To extend the language:

- Add a top-level section to `model.Document`, and its name to `second_schema.SECTIONS`.
- Add a role parameter to its role type, and its name to `second_schema.PARAMETERS`. The compiler fills in variables
  and `{site}` in the parameter's value.
- Add a placeholder that the server fills in to `placeholders.PASSED_ON`, with the parameter that declares its names.
- Add a role type that runs programs like `process` to `references.PROGRAMS`.
"""
