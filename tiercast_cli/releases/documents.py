"""The commands that work on document files. `compile`, `fmt` and `schema` need no system, `validate` needs one only
for an application's section, and `upload` saves a draft on the coordinator.
"""

import click
import msgspec

from tiercast import errors
from tiercast.api import base
from tiercast.api import findings as config_findings
from tiercast.connection import api_client
from tiercast_cli.console import exits, options, session, sources, token_rights, yes_option
from tiercast_cli.console.output import document_text, findings, printing
from tiercast_cli.releases import defaults
from tiercast_core.document import altered, equivalence, model, reading, release_labels, rollout_settings
from tiercast_core.document import schema as schemas
from tiercast_core.document.compiler import upgrade
from tiercast_core.document.reading import application_sections, empty_keys, section_index

FILES = click.argument("files", nargs=-1, required=True, metavar="FILES...")


class ValidationOutput(msgspec.Struct, frozen=True):
    """The output of `validate -o json`."""

    valid: bool
    findings: tuple[config_findings.Finding, ...]


@click.command(epilog=options.examples("tiercast validate system/", "tiercast validate --app signs signs.yaml"))
@FILES
@options.application("Check this application's section together with the rest of the active document.")
@options.system
@printing.output_option("table", "json", "yaml")
def validate(files: tuple[str, ...], form: str, application: str = "") -> int:
    """Report all errors of a document. The command contacts the system only to check a single application's section.

    FILES can be one or more files, a folder, or - for standard input.
    """
    console = session.current()
    if application:
        return _validate_section(console, files, application, form)
    result = reading.check(sources.read(files), console.catalogue())
    result = msgspec.structs.replace(result, findings=altered.resolve_severities(result.findings, result.document))
    name = "" if result.valid else _only_section(result)
    if name and _is_team_of(console, name):
        return _validate_section(console, files, name, form)
    body = msgspec.json.encode(ValidationOutput(result.valid, result.findings))
    structured = printing.format_structured(form, body)
    console.say(structured if structured is not None else _format_validation_report(result))
    if name:
        console.message(f"note: to check a file that has only an application's section, pass `--app {name}`")
    if result.uses_defaults:
        console.message(f"{defaults.ASSUMED}; `tiercast plan` uses those of your system")
    return exits.Exit.OK if result.valid else exits.Exit.INVALID


def _is_team_of(console: session.Session, application: str) -> bool:
    try:
        return token_rights.implied_application(console.client(), "operator") == application
    except errors.TiercastError:  # the command also works without a system
        return False


def _only_section(result: reading.Reading) -> str:
    """Return the name of an application if the files contain its section and nothing else."""
    files = tuple(result.texts.items())
    if not any(section_index.KEY in text for _, text in files):
        return ""
    try:
        declared = application_sections.declared_applications(files)
        return min(declared) if len(declared) == 1 and not application_sections.has_shared_part(files) else ""
    except errors.UsageError:  # the report already has the syntax error
        return ""


def _validate_section(console: session.Session, files: tuple[str, ...], application: str, form: str) -> int:
    """Let the coordinator compile an application's section as `apply --app` would, and print the result."""
    try:
        body = msgspec.json.encode({"files": sources.files(files), "application": application})
    except findings.InvalidError as error:  # a file is not text
        is_valid, reported = False, error.findings
    else:
        headers = {"Content-Type": api_client.JSON}
        request = api_client.Ask(method="POST", path=f"{api_client.CFG}/validate", body=body, headers=headers)
        result = console.client().call(request).as_(base.Validated)
        is_valid, reported = result.valid, result.findings
    warning_suffix = f", {printing.count(len(reported), 'warning')}" if reported else ""
    verdict = f"valid: application {application}{warning_suffix}" if is_valid else findings.summary(reported)
    structured = printing.format_structured(form, msgspec.json.encode(ValidationOutput(is_valid, reported)))
    console.say(structured or f"{findings.lines(reported, {})}\n{verdict}".lstrip("\n"))
    return exits.Exit.OK if is_valid else exits.Exit.INVALID


def _format_validation_report(result: reading.Reading) -> str:
    text, document = findings.lines(result.findings, result.texts), result.document
    if document is None:
        return f"{text}\n{findings.summary(result.findings)}"
    sites = [name for name in document.sites if ("sites", name) not in result.assumed]
    servers = {name for name in document.servers if ("servers", name) not in result.assumed}
    placed = (roles for site in document.structure.values() for name, roles in site.items() if name not in servers)
    roles = len(document.roles) - (sum(map(len, placed)) if result.assumed else 0)
    counts = ", ".join(map(printing.count, (len(sites), len(servers), roles), ("site", "server", "role"), strict=False))
    if not result.valid:
        return f"{text}\n{findings.summary(result.findings)} in {counts}"
    warning_suffix = f", {printing.count(len(result.findings), 'warning')}" if result.findings else ""
    return f"{text}\nvalid: {counts}{warning_suffix}".lstrip("\n")


@click.command(epilog=options.examples("tiercast fmt system/", "tiercast fmt --upgrade old.yaml > new.yaml"))
@FILES
@click.option(
    "--upgrade",
    "upgrading",
    is_flag=True,
    help="Convert the document to tiercast/2 without changing its meaning.",
)
@printing.output_option("yaml", "json")
def fmt(files: tuple[str, ...], upgrading: bool, form: str) -> int:
    """Print a document with its keys in the standard order. The command combines several files into one document
    and removes all comments.
    """
    console = session.current()
    traced = reading.read_traced(sources.read(files), console.catalogue() if upgrading else None)
    if not traced.reading.valid or traced.written is None:
        raise findings.InvalidError(traced.reading.findings, traced.reading.texts)
    if empty := list(filter(empty_keys.is_empty_key, traced.reading.findings)):  # the output would have a `null`
        raise findings.InvalidError(altered.resolve_severities(empty, None), traced.reading.texts)
    document = upgrade_schema(traced.written) if upgrading and traced.compiled is None else traced.written
    console.raw(_format_document(document, form))
    if any("#" in text for text in traced.reading.texts.values()):
        console.message("note: comments are not kept")
    return exits.Exit.OK


def upgrade_schema(document: model.Document) -> model.Document:
    """Convert a `tiercast/1` document to `tiercast/2`. Raises `RefusedError` if the conversion would change the
    document's meaning.
    """
    result = upgrade.to_source(document)
    compiled = reading.read([reading.Source("upgraded", msgspec.json.encode(result))]).document
    if compiled is None or not equivalence.same_system(rollout_settings.to_stored_form(document), compiled):
        raise errors.RefusedError(
            "the document cannot be converted automatically without changing its meaning",
            hint="set `schema: tiercast/2` yourself, then check the result with `tiercast plan NEW --offline OLD`",
        )
    return result


def read_active(client: api_client.Client) -> tuple[base.Shown, model.Document]:
    """Return the active revision and its document, for a command that changes the document."""
    active = client.call(api_client.Ask(path=f"{api_client.CFG}/revisions/active/document")).as_(base.Shown)
    basis = client.call(api_client.Ask(path=f"{api_client.CFG}/basis")).as_(base.Basis)
    # An upgrade changes the labels without the source, and an apply keeps them.
    return active, release_labels.with_releases(model.decode(basis.document.encode()), release_labels.Releases())


def is_generated(active: base.Shown, document: model.Document) -> bool:
    """Return whether the active revision has no files other than the standard form of its document."""
    assert active.revision is not None, "one is active"
    if [file.name for file in active.files] == [f"revision-{active.revision.version.revision}.json"]:
        return True
    lines = sorted(document_text.yaml_text(document).splitlines())  # the stored document has another order
    return [sorted(file.text.splitlines()) for file in active.files] == [lines]


def _format_document(document: model.Document, form: str) -> str:
    return document_text.yaml_text(document) if form == "yaml" else document_text.json_text(document)


@click.command("compile", epilog=options.examples("tiercast compile chain.yaml", "tiercast compile system/ -o json"))
@FILES
@options.system
@printing.output_option("yaml", "json")
def compile_(files: tuple[str, ...], form: str) -> int:
    """Print the flat document that the servers receive, with site templates, variables and defaults expanded.

    The command validates the document first. It contacts the system only to look up defaults, and also works without
    one.
    """
    console = session.current()
    result = defaults.compile_traced(console, sources.read(files), console.catalogue()).reading
    result = msgspec.structs.replace(result, findings=altered.resolve_severities(result.findings, result.document))
    if result.document is None or not result.valid:
        raise findings.InvalidError(result.findings, result.texts)
    console.raw(_format_document(result.document, form))
    if result.findings:
        console.message(findings.lines(result.findings, result.texts))
    return exits.Exit.OK


@click.command()
def schema() -> int:
    """Print the JSON Schema of the document, for editors."""
    console = session.current()
    body = msgspec.json.encode(schemas.json_schema(console.catalogue()))
    console.say(msgspec.json.format(body, indent=2).decode())
    return exits.Exit.OK


@click.command()
@FILES
@options.message
@options.system
@printing.output_option("table", "json", "yaml", "name")
@yes_option.accepted
def upload(files: tuple[str, ...], message: str, form: str) -> int:
    """Save a document as a draft on the coordinator without applying it."""
    console = session.current()
    texts = sources.files(files)
    answer = console.post(f"{api_client.CFG}/revisions", {"files": texts, "message": message})
    uploaded = answer.as_(base.Uploaded)
    structured = printing.format_structured(form, answer.body)
    if structured is not None:
        console.say(structured)
    elif form == "name":
        console.say(uploaded.draft)
    else:
        console.say(
            f"{uploaded.draft}: {'valid' if uploaded.valid else 'invalid'}, "
            f"{printing.format_size(uploaded.size_bytes)}, digest {printing.short_digest(uploaded.digest)}"
        )
    _report_upload(console, uploaded, {file.name: file.text for file in texts})
    return exits.Exit.OK if uploaded.valid else exits.Exit.INVALID


def _report_upload(console: session.Session, uploaded: base.Uploaded, texts: dict[str, str]) -> None:
    if uploaded.findings:
        console.message(findings.lines(uploaded.findings, texts))
    if uploaded.valid:
        console.message(f"to see what the draft would change, run `tiercast plan {uploaded.draft}`")
    else:
        console.message(f"{findings.summary(uploaded.findings)}; the draft was saved, but it cannot be applied")
