"""Uploads and downloads packed artifacts through the API, and resumes a transfer after an interruption.

An artifact is transferred in parts, whose size adapts to the speed of the connection.
"""

import pathlib
import urllib.parse

import msgspec

from tiercast import errors
from tiercast.api import artifacts
from tiercast.common import backoff, units
from tiercast.connection import api_client
from tiercast_cli.console import session, transfer_rate
from tiercast_core.artifacts import manifest, pack, sources

PATH = f"{api_client.ADMIN}/artifacts"
PART_MIN_BYTES = 32 * 1024
PART_S = 2.0  # parts grow until one takes about this long
PATIENCE_S = 60.0  # for a coordinator that is being replaced, or a line that is down
UPLOADS = 3  # a change of the leader loses the parts that the previous one has received
_BAR_COLUMNS = 10  # leaves room for the rate and the remaining time in 80 columns
_REDRAW_S, _LOG_S = 0.1, 5.0


class Bar:
    """A progress bar for a transfer. If there is no terminal, the progress is printed as a new line every few
    seconds.
    """

    def __init__(self, console: session.Session, activity: str) -> None:
        self._console = console
        self._activity = activity
        self._interval_s = _REDRAW_S if console.terminal else _LOG_S
        self._drawn_at = console.clock.monotonic()
        self._rate = transfer_rate.Rate()
        self._has_begun = False

    def __call__(self, done: int, total: int) -> None:
        now = self._console.clock.monotonic()
        if not self._has_begun:
            self._has_begun = True
            self._rate.text(done, total, now)
        if total and now - self._drawn_at >= self._interval_s:
            self._drawn_at = now
            self.draw(done, total)

    def draw(self, done: int, total: int) -> None:
        filled = "#" * (_BAR_COLUMNS * done // total)
        sizes = f"{units.format_size(done)} of {units.format_size(total)}"
        rate = self._rate.text(done, total, self._console.clock.monotonic())
        self._console.progress(
            f"{self._activity} [{filled:-<{_BAR_COLUMNS}}] {100 * done // total:3}%  {sizes}{rate and f', {rate}'}"
        )


class Transfer:
    """Sends the requests of an artifact transfer, retries them, and adapts the size of each transferred part to the
    speed of the connection.
    """

    def __init__(self, console: session.Session, client: api_client.Client) -> None:
        self.part_bytes = PART_MIN_BYTES
        self._console = console
        self._client = client
        self._has_answered = False

    def call(self, ask: api_client.Ask) -> api_client.Answer:
        """Send a request of the transfer. Temporary errors are retried only if an earlier request of the same
        transfer has succeeded.
        """
        clock, delays_s = self._console.clock, backoff.delays_s(0.2, 5.0)
        first = clock.monotonic()
        while True:
            started = clock.monotonic()
            try:
                answer = self._client.call(ask)
            except errors.TiercastError as error:
                is_temporary = self._has_answered and api_client.code_of(error) in errors.TEMPORARY
                if not is_temporary or started - first > PATIENCE_S:
                    raise
                self._console.progress(f"retrying: {error.message}")
                self._console.sleep(next(delays_s))
            else:
                factor = 2 if clock.monotonic() - first < PART_S else 0.5
                self.part_bytes = min(artifacts.CHUNK_BYTES, max(PART_MIN_BYTES, int(self.part_bytes * factor)))
                self._has_answered = True
                return answer

    def post(self, path: str, request: msgspec.Struct) -> api_client.Answer:
        return self.call(self._console.build_post(path, request))


def upload(
    console: session.Session,
    client: api_client.Client,
    source: sources.Source,
    name: str,
    scratch: pathlib.Path,
) -> api_client.Answer:
    """Upload an artifact unless the coordinator already has its content, and return the coordinator's final
    response. `scratch` is the path of the temporary file into which the artifact is packed for the upload.
    """
    transfer, uploads, announced = Transfer(console, client), 0, ""
    request = artifacts.Put(name=name, digest=manifest.digest(manifest.encode(source.entries)))
    while True:
        answer = transfer.post(PATH, request)
        state = answer.as_(artifacts.Stored).state
        if state == artifacts.STORED:
            return answer
        if state != artifacts.MISSING:
            if state != announced:
                console.progress(f"the coordinator is {state} the artifact")
            announced = state
            continue
        if uploads == UPLOADS:
            raise errors.NoCoordinatorError(
                f"the artifact was uploaded {UPLOADS} times, but the coordinator lost the uploaded data each time",
                hint=(
                    "run `tiercast status` to check that the coordinator is stable, and then upload the artifact again"
                ),
            )
        if not uploads:
            _write_pack(console, source, scratch)
        request = msgspec.structs.replace(request, pack=_send(console, transfer, scratch))
        uploads = uploads + 1


def _write_pack(console: session.Session, source: sources.Source, path: pathlib.Path) -> None:
    try:
        with path.open("wb") as output:
            pack.write(output, source, None, Bar(console, "compressing"))
    except errors.DamagedError as error:
        raise errors.UsageError(
            f"the artifact cannot be uploaded: {error.message}",
            hint="wait until the build has finished writing the files, and then upload them again",
        ) from error


def _send(console: session.Session, line: Transfer, path: pathlib.Path) -> str:
    bar = Bar(console, "uploading")
    part = artifacts.UploadPart(pack=pack.read_pack_id(path), size=path.stat().st_size)
    line.part_bytes = PART_MIN_BYTES
    with path.open("rb") as file:
        while (offset := line.post(f"{PATH}/uploads", part).as_(artifacts.Received).received) < part.size:
            bar(offset, part.size)
            file.seek(offset)
            part = msgspec.structs.replace(part, offset=offset, data=file.read(line.part_bytes))
    bar.draw(part.size, part.size)
    return part.pack


def download(console: session.Session, client: api_client.Client, name: str, path: pathlib.Path) -> str:
    """Download a packed artifact to a file, and return the artifact's digest."""
    transfer, bar, pack_id = Transfer(console, client), Bar(console, "downloading"), ""
    with path.open("wb") as file:
        while True:
            query = urllib.parse.urlencode({"name": name, "offset": file.tell(), "length": transfer.part_bytes})
            part = transfer.call(api_client.Ask(path=f"{PATH}/content?{query}")).as_(artifacts.Content)
            if not part.pack:
                console.progress("the coordinator is compressing the artifact")
            elif file.tell() and part.pack != pack_id:  # another coordinator has compressed it differently
                file.truncate(0)
                file.seek(0)
            else:
                pack_id = part.pack
                file.write(part.data)
                bar(file.tell(), part.size)
                if file.tell() >= part.size or not part.data:
                    return part.digest
