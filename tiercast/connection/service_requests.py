"""Lists and follows services through the coordinator's API."""

import urllib.parse
from collections.abc import Awaitable, Callable, Iterator

from tiercast import errors
from tiercast.api import service_messages, services
from tiercast.connection import api_client
from tiercast.connection.portable import runtimes

POLL_S = 1.0


async def fetch_pages(
    send: Callable[[api_client.Ask], Awaitable[api_client.Answer]], template: str, site: str
) -> services.ServiceList:
    """Return the services of all pages. An empty `template` or `site` selects everything."""
    listed, after = list[services.Service](), ""
    while True:
        parameters = {"like": template, "site": site, "after": after}
        query = urllib.parse.urlencode({name: value for name, value in parameters.items() if value})
        page = (await send(api_client.Ask(path=f"{api_client.CFG}/services?{query}"))).as_(services.ServicesView)
        listed += page.services
        if not (after := page.next):
            return service_messages.build_list(listed)


def fetch_blocking(client: api_client.Client, template: str = "", site: str = "") -> services.ServiceList:
    """The blocking form of `fetch_pages`."""

    async def send(request: api_client.Ask) -> api_client.Answer:
        return client.call(request)

    return runtimes.run(fetch_pages(send, template, site))


def look_up_name(client: api_client.Client, name: str) -> service_messages.NameLookup:
    """Look up a name among the templates and the roles of the active document."""
    query = urllib.parse.urlencode({"like": name, "limit": 1})
    page = client.call(api_client.Ask(path=f"{api_client.CFG}/services?{query}")).as_(services.ServicesView)
    return page.lookup or service_messages.NameLookup()


def watch(
    client: api_client.Client,
    template: str = "",
    site: str = "",
    *,
    sleep: Callable[[float], None],
    on_outage: Callable[[str], None] = lambda _reason: None,
) -> Iterator[services.ServiceList]:
    """Yield the result of `fetch_blocking` at once and after each change. Later temporary errors are passed to
    `on_outage`.
    """
    previous = fetch_blocking(client, template, site)
    yield previous
    while True:
        sleep(POLL_S)
        try:
            current = fetch_blocking(client, template, site)
        except errors.TiercastError as error:
            if api_client.code_of(error) not in errors.TEMPORARY:
                raise
            on_outage(error.message)
            continue
        if current != previous:
            previous = current
            yield current
