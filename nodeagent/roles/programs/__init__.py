"""The parts that run a program for a role.

`program`, `startup` and `process_tree` start and stop a program and do not depend on how it is supervised.
`readiness` and `watching` determine the health of a long-running program.
"""
