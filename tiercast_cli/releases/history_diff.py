"""Implements `history --diff`, which shows how each revision differs from the revision that it replaced."""

import msgspec

from tiercast.api import base, views
from tiercast.connection import api_client
from tiercast_cli.console import exits, session
from tiercast_cli.console.output import plan_text, printing, releases


def print_history(
    console: session.Session,
    client: api_client.Client,
    answer: api_client.Answer,
    form: str,
    application: str = "",
) -> int:
    """Print each revision with its changes. `answer` is a page of the history."""
    view = answer.as_(base.HistoryView)
    if form in {"json", "yaml"}:
        result = [_difference(client, entry) for entry in view.revisions if entry.parent]
        whole = msgspec.json.decode(answer.body, type=dict[str, msgspec.Raw])
        whole["differences"] = msgspec.Raw(msgspec.json.encode([msgspec.Raw(entry.body) for entry in result]))
        console.say(printing.format_structured(form, msgspec.json.encode(whole)) or "")
        return exits.Exit.OK
    for number, item in enumerate(releases.one_per_release(view.revisions)):
        if number:
            console.say("")
        _print_revision(console, client, item)
    if view.next:
        console.message(f"more: tiercast history{releases.app_option_text((application,))} --diff --before {view.next}")
    return exits.Exit.OK


def _print_revision(console: session.Session, client: api_client.Client, view: base.RevisionView) -> None:
    revision, state = view.version.revision, console.coloured(view.state)
    details = ", ".join(
        part for part in (releases.format_outcome(view), printing.format_time(view.issued), f"by {view.author}") if part
    )
    message = f": {view.message}" if view.message else ""
    console.say_coloured([f"revision {revision}  {state}, {session.clean(details + message)}"])
    if not view.parent:
        console.say("the previous revision is no longer kept" if revision > 1 else "the first revision")
        return
    result = _difference(client, view).as_(views.Differs)
    diff_command = f"tiercast diff {view.parent} {revision} --full"
    plan_text.print_plan(console, result.text, result.left_out, diff_command)


def _difference(client: api_client.Client, revision: base.RevisionView) -> api_client.Answer:
    old, new = base.Source(revision=revision.parent), base.Source(revision=revision.version.revision)
    body = msgspec.json.encode(views.Diff(old=old, new=new))
    headers = {"Content-Type": api_client.JSON}
    return client.call(api_client.Ask(method="POST", path=f"{api_client.CFG}/diff", body=body, headers=headers))
