"""Posts a JSON body to a webhook. Only a coordinator with a receiver imports this module, because aiohttp is large.

Redirects are not followed. The URL may be a secret, so no result contains any part of it, or any text of the response.
"""

import os
import socket

import aiohttp
import anyio

from coordinator import program

TIMEOUT_S = 10.0


async def post(url: str, body: bytes) -> str:
    """Return why the webhook has not accepted the body, or an empty string if it has."""
    headers = {"Content-Type": "application/json", "User-Agent": f"tiercast/{program.VERSION}"}
    try:
        with anyio.fail_after(TIMEOUT_S):
            async with (
                aiohttp.ClientSession() as session,
                session.post(url, data=body, headers=headers, allow_redirects=False) as response,
            ):
                status = response.status
    except TimeoutError:
        return f"it did not respond within {TIMEOUT_S:g} s"
    except aiohttp.ClientConnectorCertificateError:
        return "its certificate is not valid for its name, or the coordinator's machine does not trust it"
    except aiohttp.ClientSSLError:
        return "the TLS connection failed"
    except aiohttp.ClientConnectorError as error:
        if isinstance(error.os_error, socket.gaierror):
            return "its host name cannot be resolved"
        return f"the connection failed{f' ({os.strerror(error.errno)})' if error.errno else ''}"
    except (aiohttp.ClientError, OSError, ValueError):
        return "the connection ended without a valid response"
    if 300 <= status < 400:
        return f"it responded with a redirect (HTTP status {status}), which is not followed"
    return "" if 200 <= status < 300 else f"it responded with HTTP status {status}"
