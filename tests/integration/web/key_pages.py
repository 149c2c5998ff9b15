"""A browser on the pages of keys, and a program that uses the same keys."""

import base64
import contextlib

from playwright.async_api import expect

from tiercast.api import base, kv

HOSTILE = "<img src=x onerror=alert(1)>"


class Keys:
    """A logged-in browser, and a program that uses the same keys."""

    def __init__(self, chain, person, token):
        self.chain, self.person, self.page, self.token = chain, person, person.page, token

    async def call(self, verb, request):
        code, response = await self.chain.world.ask(self.chain.mic, verb, request, token=self.token)
        assert code == "", response
        return response

    async def put(self, key, value, **options):
        return (await self.call(base.Verb.KV_PUT, kv.Put(key=key, value=value, **options)))["revision"]

    async def put_binary(self, key):
        return await self.put(base64.b64encode(key.encode()).decode(), "/wA=", encoding="base64")

    async def get(self, key):
        return next(iter((await self.call(base.Verb.KV_GET, kv.Range(key=key)))["items"]), None)

    async def click(self, name):
        await self.page.get_by_role("button", name=name, exact=True).last.click()

    async def edit(self, key, old, new):
        await self.person.go(f"key/{key}?edit")
        field = self.page.get_by_role("textbox", name="Value")
        await field.fill((await field.input_value()).replace(old, new))

    async def expect(self, text):
        await expect(self.page.get_by_role("main")).to_contain_text(text)

    @contextlib.asynccontextmanager
    async def intercepting_reloads(self, handler):
        """Pass the first request of each reload of the page's data to a route handler."""
        await self.page.route("**/kv/browse?*", handler)
        try:
            yield
        finally:
            await self.page.unroute_all(behavior="ignoreErrors")
