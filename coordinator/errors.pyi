# The former name of `tiercast.errors`, for type checkers. At run time, `_former` provides the module.
from tiercast.errors import *  # noqa: F403 the whole module
