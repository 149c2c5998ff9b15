"""The threads that send the reports of settings, which may outlive the test that has closed those settings."""

from tests.support import conditions
from tiercast.settings import reports


def await_last_reports():
    """Wait until the closed settings of this process have sent their last reports."""
    conditions.until(lambda: not any(one.is_closed for one in reports._running_reporters()), "the reports are sent")


def intercept(monkeypatch, send):
    """Pass the reports of this test to `send`, but not the last reports of an earlier test."""
    await_last_reports()
    monkeypatch.setattr(reports, "send_ack", send)
