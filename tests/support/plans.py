"""Shows what a plan means, in forms that only the tests need."""

from tiercast_core.document.changes import rendering


def apply_difference(difference, before):
    """Return the roles that run after the changes of a difference."""
    after = dict(before)
    for change in difference.roles:
        if change.placed is None:
            after.pop(change.role)
        else:
            after[change.role] = change.placed
    return after


def render_plan(plan, **options):
    return rendering.render_plan_with_omissions(plan, **options).text
