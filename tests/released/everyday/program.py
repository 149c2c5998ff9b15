"""`program.py FOLDER MODEL [--cache] [--on-change] [--without-replicas]` follows a folder, and prints its settings for
each input line.

The program imports nothing from `tests`, because it also runs with the client of the previous release.
"""

import dataclasses
import json
import pathlib
import signal
import subprocess
import sys
from typing import Annotated, Literal

import pydantic

import tiercast

TAKEN_PORT = 13


def check_port(port):
    """Like a validator that asks another program. Return whether SIGTERM would end that program."""
    if port == TAKEN_PORT:
        raise ValueError("another program uses the port")
    mask = subprocess.check_output(["grep", "SigBlk", "/proc/self/status"]).split()[1]
    return not int(mask, 16) >> (signal.SIGTERM - 1) & 1


@dataclasses.dataclass
class Plain:
    port: int
    mode: str = "default"
    logo: bytes = b""
    is_open: bool = False
    tags: list[str] = dataclasses.field(default_factory=list)
    rotations: int = 0
    partner: str = ""
    visitor: str | None = None
    password: str = "default"

    def __post_init__(self):
        self.child_takes_sigterm = check_port(self.port)


@dataclasses.dataclass
class Mixed(Plain):
    port: pydantic.PositiveInt
    logo: pydantic.Base64Bytes = b""


class Disk(pydantic.BaseModel):
    kind: Literal["disk"] = "disk"
    path: str = "/"


class Bucket(pydantic.BaseModel):
    kind: Literal["bucket"] = "bucket"
    name: str = ""


class Validated(pydantic.BaseModel):
    port: int = 1
    mode: str | None = None
    logo: bytes = b""
    is_open: bool = False
    tags: tuple[str, ...] = ()
    rotations: int = 0
    storage: Annotated[Disk | Bucket, pydantic.Field(discriminator="kind")] = Disk()
    partner: pydantic.SecretStr = pydantic.SecretStr("")
    visitor: pydantic.SecretStr | None = None
    password: pydantic.SecretStr = pydantic.SecretStr("default")
    child_takes_sigterm: bool = True

    @pydantic.model_validator(mode="after")
    def check(self):
        self.child_takes_sigterm = check_port(self.port)
        return self


def describe(values):
    found = {name: getattr(values, name) for name in Validated.model_fields if hasattr(values, name)}
    secrets = {name: one.get_secret_value() for name, one in found.items() if isinstance(one, pydantic.SecretStr)}
    return {name: repr(one) for name, one in (found | secrets).items()}


def main(folder, model, *flags):
    calls, options = [], {"secrets": folder}
    if "--without-replicas" in flags:  # only the new version could take their values, and would differ from then on
        sys.argv[0] = "newcomer"
    if "--cache" in flags:
        options["cache"] = pathlib.Path(f"{model}.cache")
    if "--on-change" in flags:
        options["on_change"] = calls.append
    with tiercast.Client().settings(folder, globals()[model], **options) as settings:
        print("started", flush=True)
        for _ in sys.stdin:
            seen = describe(settings.current) | {"error": settings.error and settings.error.code}
            print(json.dumps(seen | {"last callback": calls[-1].port if calls else None}), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
