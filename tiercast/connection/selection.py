"""Selects the system to connect to from options, environment variables and the contexts file."""

import pathlib
import re
from collections.abc import Mapping

import msgspec

from tiercast import errors
from tiercast.common import redaction, settings
from tiercast.connection import contexts, dev_servers, known_addresses, pem

SERVER, CA, TOKEN = "TIERCAST_SERVER", "TIERCAST_CA", "TIERCAST_TOKEN"
TOKEN_FILE = "TIERCAST_TOKEN_FILE"  # noqa: S105 the name of a variable
_CERTIFICATE = re.compile(r"-----BEGIN CERTIFICATE-----([A-Za-z0-9+/=\s]+)-----END CERTIFICATE-----", re.ASCII)
_CA_HINT = f"{CA} must be the path of a PEM file, or the text of that file"


def select_context(environment: Mapping[str, str], name: str = "", server: str = "") -> contexts.Context:
    """Return the addresses, CA and token to use. Raises `UsageError` if no system is configured, or if its
    context or CA certificate is missing.

    The arguments take precedence over the environment variables, and the variables take precedence over the
    context called `name`. Without any context, a running `tiercast dev` is used.
    """
    server = server or settings.variable(environment, SERVER)
    is_complete = server and CA in environment and not name
    context = contexts.Context("") if is_complete else _stored_context(environment, name, server)
    ca = settings.variable(environment, CA)
    ca = _read_ca(ca) if ca else context.ca
    given = settings.variable(environment, TOKEN).strip()
    file = "" if given else settings.variable(environment, TOKEN_FILE)
    token = given if given or file else context.token
    source = context if isinstance(context, contexts.StoredContext) and not (given or file) else None
    if not server and isinstance(context, contexts.SelectedContext):
        return msgspec.structs.replace(context, ca=ca, token=token, token_source=source, token_file=file)
    if not server:
        return contexts.SelectedContext(context.server, ca, token, token_file=file)
    several = tuple(filter(None, map(str.strip, server.split(",")))) if "," in server else ()
    return contexts.SelectedContext(several or server, ca, token, token_source=source, token_file=file)


def _stored_context(environment: Mapping[str, str], name: str, server: str) -> contexts.Context:
    place = contexts.path(environment)
    known = contexts.read(place)
    name = name or known.current
    if name in known.contexts:
        stored = known_addresses.with_cached(place, name, known.contexts[name])
        return contexts.StoredContext(stored.server, stored.ca, stored.token, place=place, name=name)
    if not (known.contexts or name or server) and (found := dev_servers.find(place)):
        return found
    if not known.contexts and server:
        raise errors.UsageError(
            f"no CA certificate is configured for {server}",
            hint=(
                f"set {CA}=ca.pem; to get that file, run `tiercast web --ca ca.pem` on a machine that "
                "has a context for the system"
            ),
        )
    if not known.contexts:
        raise errors.UsageError(
            f"no system is configured: there is no context in {place}",
            hint=(
                "run `tiercast dev` to try Tiercast, run `tiercast server init` to create a system, or copy the "
                "contexts file from the machine on which the system was initialised"
            ),
        )
    raise errors.UsageError(
        f"there is no context {name!r} (known contexts: {', '.join(sorted(known.contexts))})",
        hint="run `tiercast context use NAME` to select one of the known contexts",
    )


def _read_ca(value: str) -> str:
    """Return the certificates in the variable, or in the file that it names. No error quotes a PEM text, which may be a
    private key.
    """
    if "-----BEGIN " not in value:
        return _read_ca_file(value)
    blocks = _CERTIFICATE.findall(value.replace("\\r", " ").replace("\\n", " "))  # as a .env file may spell line breaks
    if not blocks:
        raise errors.UsageError(f"{CA} contains no complete certificate", hint=_CA_HINT)
    return "".join(
        "\n".join(["-----BEGIN CERTIFICATE-----", *block.split(), "-----END CERTIFICATE-----\n"]) for block in blocks
    )


def _read_ca_file(path: str) -> str:
    try:
        return pem.certificates(pathlib.Path(path).read_bytes())
    except (OSError, errors.UsageError) as error:
        raise errors.UsageError(f"cannot read {path}: {redaction.reason(error)}", hint=_CA_HINT) from None
