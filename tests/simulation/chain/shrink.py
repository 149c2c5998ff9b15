"""Makes a failing scenario as short and as simple as it can be while it still breaks the same promise."""

import msgspec

from tests.simulation.chain import registry, scenario

replace = msgspec.structs.replace


def shrink(failing, outcome, play):
    """Return the smallest scenario that was found, and its outcome. `play` returns the outcome of a scenario."""
    best, tried = [replace(failing, steps=failing.steps[: outcome.steps]), outcome], set()

    def still_fails(candidate):
        if str(candidate) in tried:
            return False
        tried.add(str(candidate))
        result = play(candidate)
        if result.promise == outcome.promise:
            best[:] = replace(candidate, steps=candidate.steps[: result.steps]), result
        return result.promise == outcome.promise

    for simplify in (
        _without_branches,
        _without_kinds,
        _without_steps,
        _simpler_shapes,
        _simpler_arguments,
        _without_steps,
    ):
        position = 0
        while position < len(candidates := list(simplify(best[0]))):
            position += not still_fails(candidates[position])
    return best[0], best[1]


def culprit(bugs, fails):
    """Return the planted bug that a failure needs, an empty name if it needs none, and None if it needs several."""
    if fails([]):
        return ""
    while len(bugs) > 1:
        middle = len(bugs) // 2
        bugs = bugs[:middle] if fails(bugs[:middle]) else bugs[middle:]
    return bugs[0] if fails(bugs) else None


def _without(items, position):
    return items[:position] + items[position + 1 :]


def _with(items, position, item):
    return (*items[:position], item, *items[position + 1 :])


def _without_branches(one):
    return (replace(one, branches=_without(one.branches, at)) for at in range(len(one.branches)))


def _without_kinds(one):
    names = dict.fromkeys(step.name for step in one.steps)
    return (replace(one, steps=tuple(step for step in one.steps if step.name != name)) for name in names)


def _without_steps(one):
    return (replace(one, steps=_without(one.steps, at)) for at in reversed(range(len(one.steps))))


def _simpler_shapes(one):
    yield from (replace(one, chain=chain) for chain in _simpler(one.chain))
    for at, branch in enumerate(one.branches):
        yield from (replace(one, branches=_with(one.branches, at, other)) for other in _simpler(branch))


def _simpler(shape):
    for field in msgspec.structs.fields(shape):
        value = getattr(shape, field.name)
        if not field.required and value != field.default:
            yield replace(shape, **{field.name: value - 1 if isinstance(value, int) else field.default})


def _simpler_arguments(one):
    for at, step in enumerate(one.steps):
        for key, choices in registry.STEPS[step.name].arguments.items():
            simplest = "" if choices is registry.options else step.arguments[key] if callable(choices) else choices[0]
            if step.arguments[key] != simplest:
                simpler = scenario.Step(step.name, step.arguments | {key: simplest})
                yield replace(one, steps=_with(one.steps, at, simpler))
