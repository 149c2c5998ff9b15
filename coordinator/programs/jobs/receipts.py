"""Accepts the receipt of a bundle, which carries the acks of an offline site and the results of the site's jobs."""

from collections.abc import Mapping

import msgspec

from coordinator.programs.jobs import history, servers
from coordinator.request import context
from coordinator.servers import bundles
from tiercast.api import bundles as api
from tiercast.api import job_messages
from tiercast_core import names


async def record_receipt(
    ctx: context.RequestContext, caller: context.Caller, request: api.SubmitReceipt
) -> api.ReceiptView:
    """Record the content of a receipt. Raises `RefusedError` unless a current server of this system has signed it."""
    view, reports = await bundles.record_acks(ctx, caller, request)
    return msgspec.structs.replace(view, failed_jobs=await record_reports(ctx, reports))


async def record_reports(
    ctx: context.RequestContext, reports: Mapping[names.ServerName, job_messages.Report]
) -> tuple[str, ...]:
    """Record the job reports in the receipt of a bundle, and return the jobs whose last run did not succeed.

    A receipt may be submitted after a newer one, so a job's state is replaced only by a report with a later run.
    """
    table = await servers.load_table(ctx)
    for server, report in reports.items():
        jobs = {role: _newer_status(table.status(server, role), status) for role, status in report.jobs.items()}
        servers.record_report(ctx, server, msgspec.structs.replace(report, jobs=jobs))
    await history.save(ctx)
    return tuple(
        sorted(
            role for server in reports for role, status in table.reports.get(server, {}).items() if status.has_failed
        )
    )


def _newer_status(known: job_messages.Status | None, reported: job_messages.Status) -> job_messages.Status:
    def progress(status: job_messages.Status) -> tuple[float, bool, float]:
        last = status.runs[-1] if status.runs else job_messages.Run("", "", 0.0)
        return last.started, last.result != job_messages.RUNNING, status.next_run

    return known if known is not None and progress(known) > progress(reported) else reported
