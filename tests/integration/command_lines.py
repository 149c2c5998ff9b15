"""Runs a `tiercast` command line as an example prints it."""

import shlex


def run(world, line, code=0):
    words, _, file = line.partition(" > ")
    ran = world.run(*shlex.split(words))
    assert ran.code == code, ran
    if file:
        (world.root / file).write_text(ran.out)
    return ran.out
