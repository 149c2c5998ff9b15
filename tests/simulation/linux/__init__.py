"""Simulated Linux machines, on which the unchanged programs of Tiercast run in one Python process.

- `kernel` has the virtual clock, the machines and their processes.
- `loop` is the event loop of one process.
- `network` and `sockets` are TCP and Unix sockets in memory.
- `disks` lets the disk of a machine be full.
- `launcher` starts worker processes and the simulated programs of roles.
- `standard_library` and `host` put these parts in the place of the real ones.
- `shortcuts` saves time, and `folders` lets several runs continue from one state.

Files are real, and are kept in a temporary directory. The replacements cannot be undone, so only an interpreter that
exists for the simulation may install them.
"""
