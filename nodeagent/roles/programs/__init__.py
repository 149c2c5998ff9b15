"""The modules that run a user's program on behalf of a role.

`program`, `startup` and `process_tree` start and stop a program, regardless of how the program is supervised.
`readiness` and `watching` determine the health of a long-running program.
"""
