"""Lets Python load the pickles of programs that have their own module `coordinator`. In such a program, 0.8.0 loaded
its classes from modules such as `_tiercast_coordinator.errors`, so the wheel also installs this file under that name.
"""

from tiercast import _coordinator

_coordinator.add_aliases(__name__)
