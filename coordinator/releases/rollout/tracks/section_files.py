"""Checks the files from which a request takes one application's section, and reports errors at their lines."""

import contextlib
from collections.abc import AsyncIterator

from coordinator.releases.revisions import document_source, drafts
from coordinator.releases.rollout.tracks import composition, routing
from coordinator.request import context
from tiercast.api import base, findings
from tiercast_core import names
from tiercast_core.document import applications, model
from tiercast_core.document.reading import section_index


async def validate(ctx: context.RequestContext, caller: context.Caller, request: base.Validate) -> base.Validated:
    """Return the errors and warnings of a whole document, or of the active document with one section from the request.
    Raises `UsageError` if the files lack that section, and `RefusedError` if no source fits the active revision.
    """
    if not request.application:
        return await drafts.validate(ctx, caller, request)
    source = request.source or base.Source(files=request.files)
    try:
        document = await routing.with_section(ctx, caller, request.application, source)
        reported = document.warnings
    except document_source.InvalidError as error:
        reported = error.findings
    except section_index.UnreadableError as error:
        texts = {file.name: file.text for file in await document_source.files_of(ctx, source)}
        reported = document_source.to_api_faults([error.finding], texts)
    return base.Validated(not findings.has_errors(reported), reported, request.application)


@contextlib.asynccontextmanager
async def locate_errors(ctx: context.RequestContext, application: str, source: base.Source) -> AsyncIterator[None]:
    """Give a position in `source` to the errors about an application's compiled roles, such as a missing secret."""
    try:
        yield
    except document_source.InvalidError as error:
        if application and (source.files or source.draft):
            given = await document_source.files_of(ctx, source)
            error.findings = tuple(
                [
                    await composition.locate_finding(one, given, path)
                    if not one.file and (path := _template_path(ctx.state.document, application, one.path))
                    else one
                    for one in error.findings
                ]
            )
        raise


def _template_path(document: model.Document, application: str, path: findings.Path) -> findings.Path:
    """Translate the path of a role's value to the path in its template, or return nothing if the role is not one of the
    application's.
    """
    role = document.roles.get(names.RoleName(str(path[1]))) if path[:1] == ("roles",) and path[1:] else None
    if role is None or not role.like or applications.of_template(document, role.like) != application:
        return ()
    section = () if application == applications.DEFAULT else (section_index.KEY, application)
    return (*section, "templates", role.like, *path[2:])
