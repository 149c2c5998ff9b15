"""Serves `/metrics` for Prometheus.

The web role's own metrics need no token. The metrics of the whole system or of one server need a token, which the
coordinator checks. If no coordinator is reachable, `/metrics` still responds, and reports `tiercast_system_up` as
0.
"""

import msgspec
from aiohttp import hdrs, web

from coordinator.api.http import forwarding, session
from coordinator.api.requests import parameters, selectors
from coordinator.api.responses import problems
from tiercast import errors
from tiercast.api import base, measurements, routes, views
from tiercast_core.host import metrics
from tiercast_core.support import metric_catalogue

_ROUTE = routes.BY_VERB[base.Verb.METRICS]
_LIST = routes.BY_VERB[base.Verb.SERVERS]
_REFUSED = frozenset({errors.UnauthenticatedError.code, errors.NotAllowedError.code})


class MetricsEndpoint:
    """The metrics endpoint of one web server."""

    def __init__(self, upward: forwarding.Forwarder, meters: metrics.Metrics) -> None:
        self._upward = upward
        self._meters = meters
        waiting = meters.gauge(*metric_catalogue.definition("http_waiting_requests"))
        waiting.set_function(lambda: upward.waiting)

    async def respond(self, request: web.Request, request_id: str) -> web.Response:
        """Serve the metrics. Raises `TiercastError` if the token is rejected or the server is unreachable."""
        token = session.token(request)
        metadata = forwarding.RequestMetadata(token, request.remote or "", request_id)
        if "server" in request.query or "machines" in request.query:
            query = {key: request.query.getall(key) for key in request.query}
            given = parameters.validated_query(query, _ROUTE.query)
            selectors.merge_repeated(query, "")
            if "machines" in given and given != {"machines": "true"}:
                raise errors.UsageError("the parameter machines must be true, and cannot be combined with server")
            wanted = views.Metrics(server=given.get("server", ""), machines="machines" in given)
            return _metrics_response(metrics.text(await self._fetch_metrics(metadata, wanted)))
        if not token:
            return _metrics_response(self._meters.text())
        families: tuple[measurements.Family, ...] = ()
        try:
            families = await self._fetch_metrics(metadata, views.Metrics())
        except errors.TiercastError as problem:
            if problem.code in _REFUSED:
                raise
        up = metric_catalogue.value("system_up", bool(families))
        return _metrics_response(self._meters.text() + metrics.text((up, *families)))

    async def targets(self, request: web.Request, request_id: str) -> web.Response:
        """Return the servers of the active revision, grouped by site, in the format of Prometheus' HTTP service
        discovery (`http_sd_configs`). Raises `TiercastError` if the coordinator rejects the request or is
        unreachable.
        """
        metadata = forwarding.RequestMetadata(session.token(request), request.remote or "", request_id)
        sites: dict[str, list[str]] = {}
        after = ""
        while True:
            arguments = views.Servers(after=after, limit=_LIST.page)
            page = self._read(await self._upward.ask(_LIST, metadata, arguments), views.ServersView)
            for server in page.servers:
                if server.site:  # a parked one has none
                    sites.setdefault(server.site, []).append(server.server)
            after = page.next
            if not after:
                break
        groups = [{"targets": servers, "labels": {"site": site}} for site, servers in sites.items()]
        return web.Response(body=msgspec.json.encode(groups), content_type=parameters.JSON)

    async def _fetch_metrics(
        self, metadata: forwarding.RequestMetadata, wanted: views.Metrics
    ) -> tuple[measurements.Family, ...]:
        answer = await self._upward.ask(_ROUTE, metadata, wanted)
        return self._read(answer, views.MetricsView).families

    @staticmethod
    def _read[View: msgspec.Struct](answer: forwarding.Answer, kind: type[View]) -> View:
        """Decode the coordinator's response as the type `kind`. Raises `CoordinatorError` if the response
        is an error.
        """
        if answer.code:
            raise forwarding.CoordinatorError(problems.from_response(answer.code, answer.data))
        return msgspec.json.decode(answer.data, type=kind)


def _metrics_response(body: bytes) -> web.Response:
    return web.Response(body=body, headers={hdrs.CONTENT_TYPE: metrics.CONTENT_TYPE})
