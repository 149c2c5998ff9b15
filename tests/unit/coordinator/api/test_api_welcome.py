"""What a browser is shown at `/`."""

import pytest
from aiohttp import test_utils, web

from coordinator.api.http import index_page, server
from tests.support import fake_mic
from tiercast.api import routes
from tiercast.common import clock
from tiercast_core.host import metrics


def test_it_names_every_path_that_is_open_and_fits_on_a_terminal() -> None:
    text = index_page.text()
    assert all(f"    {path} " in text for path in routes.OPEN)
    assert all(len(line) <= 100 for line in text.splitlines())


@pytest.mark.anyio
async def test_a_visitor_without_a_token_gets_directions() -> None:
    app = server.application(fake_mic.FakeUpstream(), clock.SystemClock(), clock.SystemRandom(), metrics.Metrics())
    asking: test_utils.TestClient[web.Request, web.Application] = test_utils.TestClient(test_utils.TestServer(app))
    async with asking:
        answer = await asking.get("/")
        assert answer.status == 200
        assert answer.content_type == "text/plain"
        assert await answer.text() == index_page.text()
