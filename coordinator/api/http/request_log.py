"""Writes one log line and updates two metrics for each request. Queries, bodies and tokens are never logged."""

import functools
import logging

from aiohttp import http_exceptions, web

from tiercast_core.host import logs, metrics
from tiercast_core.support import connection_errors, metric_catalogue

_LOG = logs.Log("api")

_CAUSED_BY_CLIENTS = (ConnectionError, web.RequestPayloadError)


class AiohttpLogger(logging.Logger):
    """A replacement for aiohttp's logger that logs only the kind of each error. aiohttp's own messages quote
    invalid input, which may contain a token.
    """

    def __init__(self, listener: connection_errors.Listener = connection_errors.Listener.HTTP) -> None:
        super().__init__("aiohttp.server", logging.ERROR)
        self._listener = listener
        self.parent = logging.getLogger()

    def exception(self, msg: object, *args: object, exc_info: object = True, **_rest: object) -> None:
        """Log an exception that aiohttp reports, without its text. A malformed request is logged as information,
        and any other exception is logged as an error.
        """
        if isinstance(exc_info, http_exceptions.HttpProcessingError):
            _LOG.info("malformed HTTP request", source=args[0] if args else "")
        else:
            _LOG.error("unexpected error in the HTTP server", at=str(msg)[:60], problem=type(exc_info).__name__)
            if isinstance(exc_info, Exception) and not isinstance(exc_info, _CAUSED_BY_CLIENTS):
                connection_errors.count(self._listener, exc_info)


_SECONDS = (0.005, 0.02, 0.1, 0.5, 2.0, 10.0, 30.0)


class RequestRecorder:
    """Logs HTTP requests and records their metrics. To limit the number of time series, the `path` label holds the
    route's pattern rather than the requested path.
    """

    def __init__(self, meters: metrics.Metrics) -> None:
        self.meters = meters
        requests = meters.counter(*metric_catalogue.definition("http_requests_total"))
        seconds = meters.histogram(*metric_catalogue.definition("http_request_seconds"), buckets=_SECONDS)
        self._requests, self._seconds = functools.cache(requests.labels), functools.cache(seconds.labels)

    def record_response(
        self, request: web.Request, request_id: str, response: web.StreamResponse, span_s: float
    ) -> None:
        """Log a request and update the metrics. Call this exactly one time for every request."""
        resource = request.match_info.route.resource
        path_pattern = resource.canonical if resource is not None else "unknown"
        method = request.method if request.method in {"GET", "HEAD", "POST", "DELETE"} else "other"
        self._requests(method, path_pattern, str(response.status)).inc()
        self._seconds(path_pattern).observe(span_s)
        is_passed_probe = path_pattern in {"/readyz", "/livez"} and response.status == web.HTTPOk.status_code
        (_LOG.debug if is_passed_probe else _LOG.info)(
            "request answered",
            method=method,
            path=request.path[:200],
            status=response.status,
            ms=round(span_s * 1000, 1),
            source=request.remote,
            request=request_id,
        )

    def record_exception(self, request: web.Request, request_id: str) -> None:
        """Log an unexpected exception in a request handler. The stack trace is written to the log, and is never
        sent to the client.
        """
        _LOG.crashed("request broke", path=request.path[:200], request=request_id)
