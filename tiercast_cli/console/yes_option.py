"""Defines `--yes` for the commands that change something without asking, so that a script can pass the option to
every command that acts.
"""

import click

accepted = click.option("-y", "--yes", is_flag=True, hidden=True, expose_value=False)
