"""`tiercast example workers` runs as printed, with Debian's RQ."""

import pytest

from tests.integration import printed_examples, two_site_cluster
from tests.integration.command_lines import run
from tests.integration.printed_examples import page

pytestmark = [pytest.mark.root, pytest.mark.programs, pytest.mark.rq, pytest.mark.system]


def test_the_job_of_a_worker_survives_a_release():
    with printed_examples.servers() as world:
        document = printed_examples.apply(world, "workers")
        run(world, "artifact put reports.py --name reports/2")
        job = page(8080, "/12", b"")
        two_site_cluster.until(lambda: page(8080, f"/{job}") == "started", "a worker runs the job")
        document.write_text(document.read_text().replace('release: "1"', 'release: "2"'))
        applied = world.run("apply", "workers.yaml", "--yes", "--wait", "all")
        assert applied.code == 0, applied
        assert "may wait up to 30m for worker-1, worker-2 to stop" in applied.out + applied.stderr
        assert page(8080, f"/{job}") in {f"built by worker {index} of release 1" for index in (1, 2)}
        later = page(8080, "/0", b"")
        two_site_cluster.until(
            lambda: page(8080, f"/{later}").endswith("of release 2"), "a new worker runs the next job"
        )
